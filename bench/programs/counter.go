// A service that counts its requests, for bench/programs.sh.
package main

import (
	"fmt"
	"net/http"
	"os"
	"time"
)

func main() {
	count := 0
	http.HandleFunc("/", func(response http.ResponseWriter, request *http.Request) {
		count++
		response.Header().Set("Content-Type", "text/plain")
		fmt.Fprintf(response, "%d\n", count)
	})
	http.HandleFunc("/slow", func(response http.ResponseWriter, request *http.Request) {
		time.Sleep(20 * time.Millisecond)
		fmt.Fprintf(response, "%d\n", count)
	})
	panic(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
