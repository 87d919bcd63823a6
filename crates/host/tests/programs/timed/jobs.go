// Has a delayed job, an expiring cache and a scheduler.
package main

import (
	"fmt"
	"net/http"
	"os"
	"sync/atomic"
	"time"
)

var late, last, ticks, fills atomic.Int64
var until time.Time
var garbage []byte

func handle(out http.ResponseWriter, request *http.Request) {
	garbage = make([]byte, 200_000)
	switch request.URL.Path {
	case "/later":
		time.AfterFunc(30*time.Millisecond, func() {
			late.Add(1)
			last.Store(time.Now().UnixMilli())
		})
	case "/sleep":
		time.Sleep(10 * time.Millisecond)
	case "/cache":
		if time.Now().After(until) {
			until = time.Now().Add(250 * time.Millisecond)
			fills.Add(1)
		}
	}
	fmt.Fprint(out, late.Load(), last.Load(), ticks.Load(), fills.Load(), time.Now().UnixMilli())
}

func main() {
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			ticks.Add(1)
		}
	}()
	panic(http.ListenAndServe("127.0.0.1:"+os.Args[1], http.HandlerFunc(handle)))
}
