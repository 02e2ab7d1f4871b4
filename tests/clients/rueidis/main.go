// rueidis with its default options, which turn on its cache. For each key on stdin, it prints whether the cache had it, and the value.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/rueidis"
)

func main() {
	client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: os.Args[1:]})
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		reply := client.DoCache(ctx, client.B().Get().Key(lines.Text()).Cache(), time.Hour)
		cancel()
		if value, err := reply.ToString(); err != nil {
			fmt.Printf("false error: %q\n", err)
		} else {
			fmt.Println(reply.IsCacheHit(), value)
		}
	}
}
