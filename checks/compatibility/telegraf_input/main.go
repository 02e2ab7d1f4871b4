// This program runs Telegraf's Redis input once for the given servers, and prints the points in InfluxDB's line protocol.
package main

import (
	"log"
	"os"
	"sync"
	"time"

	"github.com/influxdata/telegraf"
	"github.com/influxdata/telegraf/metric"
	"github.com/influxdata/telegraf/plugins/inputs/redis"
	"github.com/influxdata/telegraf/plugins/serializers/influx"
)

// printer has the two methods of an accumulator that the input calls.
type printer struct {
	telegraf.Accumulator
	lock       sync.Mutex
	serializer influx.Serializer
}

func (p *printer) AddFields(name string, fields map[string]any, tags map[string]string, _ ...time.Time) {
	if len(fields) == 0 {
		return
	}
	p.lock.Lock()
	defer p.lock.Unlock()
	line, err := p.serializer.Serialize(metric.New(name, tags, fields, time.Now()))
	p.AddError(err)
	_, err = os.Stdout.Write(line)
	p.AddError(err)
}

func (p *printer) AddError(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	output := &printer{}
	output.AddError(output.serializer.Init())
	input := &redis.Redis{Servers: os.Args[1:]}
	output.AddError(input.Init())
	output.AddError(input.Gather(output))
}
