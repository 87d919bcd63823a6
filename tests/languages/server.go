// Answers with the time and a token, after a timed wait.
package main

import (
	"crypto/rand"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"
)

func main() {
	http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		now, token := time.Now(), make([]byte, 16)
		if _, err := rand.Read(token); err != nil {
			log.Fatal(err)
		}
		<-time.After(50 * time.Millisecond)
		if time.Since(now) < 40*time.Millisecond {
			log.Fatal("the wait ended early")
		}
		fmt.Fprintf(w, "%d %x", now.UnixMicro(), token)
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
