// Command etcd-load writes to etcd through etcd's own gRPC client, and prints a summary in the
// same JSON format as bench/load.lua.
//
//	etcd-load -endpoints 127.0.0.1:23790,127.0.0.1:23791 -clients 100 -payload 512 -duration 10s
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The number of clients that share a connection, as in etcd's own benchmark.
const clientsPerConnection = 10

// The latencies of one client's successful writes, and the number of its failed writes.
type result struct {
	latencies []time.Duration
	failed    int
}

func main() {
	endpoints := flag.String("endpoints", "127.0.0.1:2379", "HOST:PORT,.. of the nodes")
	clients := flag.Int("clients", 1, "the number of clients, each with one write in progress")
	payload := flag.Int("payload", 512, "bytes per value")
	duration := flag.Duration("duration", 10*time.Second, "the length of the run")
	flag.Parse()
	if err := run(strings.Split(*endpoints, ","), *clients, *payload, *duration); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(nodes []string, clients, payload int, duration time.Duration) error {
	var connections []*clientv3.Client
	for i := range (clients + clientsPerConnection - 1) / clientsPerConnection {
		config := clientv3.Config{
			Endpoints:   []string{nodes[i%len(nodes)]},
			DialTimeout: 5 * time.Second,
		}
		connection, err := clientv3.New(config)
		if err != nil {
			return err
		}
		defer connection.Close()
		connections = append(connections, connection)
	}
	value := strings.Repeat("q", payload)
	results := make([]result, clients)
	start := time.Now()
	end := start.Add(duration)
	var group sync.WaitGroup
	for i := range clients {
		group.Add(1)
		go func() {
			defer group.Done()
			// Every write gets a new key of 16 characters that starts with this prefix.
			prefix := fmt.Sprintf("%04x%04x", i, start.UnixMilli()&0xffff)
			results[i] = write(connections[i%len(connections)], prefix, value, end)
		}()
	}
	group.Wait()
	return report(results, time.Since(start))
}

func write(client *clientv3.Client, prefix, value string, end time.Time) result {
	var result result
	for n := 0; time.Now().Before(end); n++ {
		start := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		_, err := client.Put(ctx, fmt.Sprintf("%s%0*x", prefix, 16-len(prefix), n), value)
		cancel()
		if err != nil {
			result.failed++
			continue
		}
		result.latencies = append(result.latencies, time.Since(start))
	}
	return result
}

func report(results []result, elapsed time.Duration) error {
	var latencies []time.Duration
	failed := 0
	for _, client := range results {
		latencies = append(latencies, client.latencies...)
		failed += client.failed
	}
	if len(latencies) == 0 {
		return fmt.Errorf("no write succeeded, and %d failed", failed)
	}
	slices.Sort(latencies)
	percentile := func(fraction float64) int64 {
		return latencies[int(fraction*float64(len(latencies)-1))].Microseconds()
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{
		"answers": len(latencies), "seconds": elapsed.Seconds(), "refused": 0, "failed": failed,
		"p50_us": percentile(0.5), "p99_us": percentile(0.99),
	})
}
