// Prints `name value` lines: two for each generator, and one for the order of two maps.
package main

import (
	"fmt"
	"hash/maphash"
	"math/rand"
	newer "math/rand/v2"
	"os"
	"path/filepath"
	"time"
	_ "unsafe"
)

//go:linkname fastrand runtime.fastrand
func fastrand() uint32

//go:linkname linked runtime.rand
func linked() uint64

//go:linkname cheaprand runtime.cheaprand
func cheaprand() uint32

func order(size int) (keys []int) {
	set := map[int]bool{}
	for key := 0; key < size; key++ {
		set[key] = true
	}
	for key := range set {
		keys = append(keys, key)
	}
	return keys
}

func main() {
	if os.Args[1] == "cheap" {
		for round := 0; round < 100; round++ {
			fmt.Println(cheaprand())
		}
		return
	}
	// As background work does, this draws from the runtime's generator a varying number of times.
	for range os.Args[1] {
		order(20)
	}
	for round := 0; round < 2; round++ {
		file, _ := os.CreateTemp("", "")
		fmt.Println("temporary", filepath.Base(file.Name()))
		fmt.Println("rand", rand.Int63())
		fmt.Println("rand-v2", newer.Int64())
		fmt.Println("maphash", maphash.String(maphash.MakeSeed(), "a"))
		fmt.Println("maphash-zero", new(maphash.Hash).Sum64())
		fmt.Println("fastrand", fastrand())
		fmt.Println("linked", linked())
	}
	fmt.Println("map-order", order(5), order(50))
	now := time.Now()
	fmt.Println("has-monotonic", now != now.Round(0))
}
