// go-redis for checks/faults/failover.py, which describes the lines: client TIMEOUT_MS PORT...
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"regexp"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	timeout, err := time.ParseDuration(os.Args[1] + "ms")
	if err != nil {
		log.Fatal(err)
	}
	var addresses []string
	for _, port := range os.Args[2:] {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:    "ringwise",
		SentinelAddrs: addresses,
		DialTimeout:   timeout,
		ReadTimeout:   timeout,
	})
	ctx := context.Background()
	info, err := client.Info(ctx, "server").Result()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("node", regexp.MustCompile(`process_id:(\d+)`).FindStringSubmatch(info)[1])
	for number := 0; ; number++ {
		if err := client.Set(ctx, fmt.Sprintf(":1:%d", number), number, 0).Err(); err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println("ack", number, float64(time.Now().UnixMilli())/1000)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
