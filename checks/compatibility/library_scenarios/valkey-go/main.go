// valkey-go with its default options, which turn on its cache. Each client writes once, and all have to see that: URL URL URL.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/valkey-io/valkey-go"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ctx, clients, cached := context.Background(), []valkey.Client{}, 0
	for _, url := range os.Args[1:] {
		client, err := valkey.NewClient(valkey.MustParseURL(url))
		check(err)
		clients = append(clients, client)
	}
	for number, writer := range clients {
		written := fmt.Sprint(number)
		check(writer.Do(ctx, writer.B().Set().Key("price").Value(written).Build()).Error())
		for _, client := range clients {
			for {
				reply := client.DoCache(ctx, client.B().Get().Key("price").Cache(), time.Hour)
				value, err := reply.ToString()
				check(err)
				if reply.IsCacheHit() && value == written {
					break
				}
				time.Sleep(10 * time.Millisecond)
			}
			cached++
		}
	}
	fmt.Printf("{\"new values in a cache\": %d}\n", cached)
}
