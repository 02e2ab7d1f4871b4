// go-redis in cluster mode, with default settings. tests/cluster/cluster_clients.py describes the requests on stdin.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

func use(client *redis.ClusterClient, value string, keys []string) (string, error) {
	for _, key := range keys {
		if err := client.Set(ctx, key, value, 0).Err(); err != nil {
			return "", err
		}
		if got, err := client.Get(ctx, key).Result(); err != nil || got != value {
			return "wrong", err
		}
	}
	return "ok", nil
}

func list(client *redis.ClusterClient, request string) (string, error) {
	var keys []string
	var lock sync.Mutex
	err := client.ForEachMaster(ctx, func(ctx context.Context, node *redis.Client) error {
		lock.Lock()
		defer lock.Unlock()
		if request == "keys" {
			found, err := node.Keys(ctx, "*").Result()
			keys = append(keys, found...)
			return err
		}
		pages := node.Scan(ctx, 0, "", 0).Iterator()
		for pages.Next(ctx) {
			keys = append(keys, pages.Val())
		}
		return pages.Err()
	})
	return strings.Join(keys, " "), err
}

func main() {
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{"127.0.0.1:" + os.Args[1]}})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var reply string
		var err error
		if words := strings.Fields(lines.Text()); words[0] == "use" {
			reply, err = use(client, words[1], words[2:])
		} else if words[0] == "dbsize" {
			size := client.DBSize(ctx)
			reply, err = fmt.Sprint(size.Val()), size.Err()
		} else {
			reply, err = list(client, words[0])
		}
		if err != nil {
			reply = "error " + err.Error()
		}
		fmt.Println(reply)
	}
}
