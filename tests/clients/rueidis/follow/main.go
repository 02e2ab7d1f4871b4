// rueidis, which detects cluster mode, with default settings. tests/cluster/cluster_clients.py describes the requests on stdin.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/redis/rueidis"
)

func use(ctx context.Context, client rueidis.Client, value string, keys []string) (string, error) {
	for _, key := range keys {
		if err := client.Do(ctx, client.B().Set().Key(key).Value(value).Build()).Error(); err != nil {
			return "", err
		}
		if got, err := client.Do(ctx, client.B().Get().Key(key).Build()).ToString(); err != nil || got != value {
			return "wrong", err
		}
	}
	return "ok", nil
}

func keysOf(ctx context.Context, node rueidis.Client, request string) (keys []string, err error) {
	if request == "keys" {
		return node.Do(ctx, node.B().Keys().Pattern("*").Build()).AsStrSlice()
	}
	for page := (rueidis.ScanEntry{}); ; {
		page, err = node.Do(ctx, node.B().Scan().Cursor(page.Cursor).Build()).AsScanEntry()
		keys = append(keys, page.Elements...)
		if err != nil || page.Cursor == 0 {
			return keys, err
		}
	}
}

func list(ctx context.Context, client rueidis.Client, request string) (string, error) {
	var all []string
	var total int64
	for _, node := range client.Nodes() {
		var keys []string
		var count int64
		var err error
		if request == "dbsize" {
			count, err = node.Do(ctx, node.B().Dbsize().Build()).AsInt64()
		} else {
			keys, err = keysOf(ctx, node, request)
		}
		if err != nil {
			return "", err
		}
		all, total = append(all, keys...), total+count
	}
	if request == "dbsize" {
		return strconv.FormatInt(total, 10), nil
	}
	return strings.Join(all, " "), nil
}

func main() {
	client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{"127.0.0.1:" + os.Args[1]}})
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var reply string
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second) // It repeats a read without end.
		if words := strings.Fields(lines.Text()); words[0] == "use" {
			reply, err = use(ctx, client, words[1], words[2:])
		} else {
			reply, err = list(ctx, client, words[0])
		}
		cancel()
		if err != nil {
			reply = "error " + err.Error()
		}
		fmt.Println(reply)
	}
}
