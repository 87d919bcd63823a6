// A service that counts each shop's requests, and takes a given time for each, for bench/groups.sh.
package main

import (
	"fmt"
	"net/http"
	"os"
	"time"
)

func main() {
	wait, err := time.ParseDuration(os.Args[1])
	if err != nil {
		panic(err)
	}
	counts := map[string]int{}
	http.HandleFunc("/shops/", func(response http.ResponseWriter, request *http.Request) {
		time.Sleep(wait)
		counts[request.URL.Path]++
		response.Header().Set("Content-Type", "text/plain")
		fmt.Fprintf(response, "%d\n", counts[request.URL.Path])
	})
	panic(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
