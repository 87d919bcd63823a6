// go run accounts.go 127.0.0.1:9000
//
// A small HTTP bank that uses only the standard library: POST /accounts, POST /transfers,
// GET /accounts, GET /accounts/ada, GET /total. It knows nothing about quorums.
package main

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"regexp"
	"sort"
	"sync"
	"time"
)

type account struct {
	Name    string `json:"name"`
	Balance int64  `json:"balance"`
}

type transfer struct {
	From   string `json:"from"`
	To     string `json:"to"`
	Amount int64  `json:"amount"`
}

type receipt struct {
	transfer
	ID   string    `json:"id"`
	Time time.Time `json:"time"`
}

type problem struct {
	Error string `json:"error"`
}

type bank struct {
	sync.Mutex
	accounts map[string]*account
}

var isValidName = regexp.MustCompile(`^[a-z0-9-]{1,63}$`).MatchString

func (b *bank) open(w http.ResponseWriter, r *http.Request) {
	var request account
	err := json.NewDecoder(r.Body).Decode(&request)
	if err != nil || !isValidName(request.Name) || request.Balance < 0 {
		respond(w, 400, problem{"an account needs a name and a balance in cents"})
	} else if b.accounts[request.Name] != nil {
		respond(w, 409, problem{"the account already exists"})
	} else {
		b.accounts[request.Name] = &request
		w.Header().Set("Location", "/accounts/"+request.Name)
		respond(w, 201, request)
	}
}

func (b *bank) transfer(w http.ResponseWriter, r *http.Request) {
	var request transfer
	if json.NewDecoder(r.Body).Decode(&request) != nil || request.Amount <= 0 {
		respond(w, 400, problem{"a transfer needs from, to and an amount in cents"})
		return
	}
	from, to := b.accounts[request.From], b.accounts[request.To]
	if from == nil || to == nil {
		respond(w, 404, problem{"there is no such account"})
	} else if from.Balance < request.Amount {
		respond(w, 409, problem{"insufficient funds"})
	} else {
		from.Balance -= request.Amount
		to.Balance += request.Amount
		respond(w, 200, receipt{request, newID(), time.Now()})
	}
}

func newID() string {
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		panic(err)
	}
	return hex.EncodeToString(id)
}

// Go iterates over a map in random order, so list sorts the accounts.
func (b *bank) list(w http.ResponseWriter, _ *http.Request) {
	all := []account{}
	for _, acct := range b.accounts {
		all = append(all, *acct)
	}
	sort.Slice(all, func(i, j int) bool { return all[i].Name < all[j].Name })
	respond(w, 200, all)
}

func (b *bank) read(w http.ResponseWriter, r *http.Request) {
	if acct := b.accounts[r.PathValue("name")]; acct != nil {
		respond(w, 200, *acct)
	} else {
		respond(w, 404, problem{"there is no such account"})
	}
}

func (b *bank) total(w http.ResponseWriter, _ *http.Request) {
	var total int64
	for _, acct := range b.accounts {
		total += acct.Balance
	}
	respond(w, 200, map[string]int64{"accounts": int64(len(b.accounts)), "total": total})
}

func respond(w http.ResponseWriter, status int, value any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if err := json.NewEncoder(w).Encode(value); err != nil {
		log.Print(err)
	}
}

func main() {
	b := &bank{accounts: map[string]*account{}}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /accounts", b.open)
	mux.HandleFunc("POST /transfers", b.transfer)
	mux.HandleFunc("GET /accounts", b.list)
	mux.HandleFunc("GET /accounts/{name}", b.read)
	mux.HandleFunc("GET /total", b.total)
	listener, err := net.Listen("tcp", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("accounts at", os.Args[1])
	log.Fatal(http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b.Lock()
		defer b.Unlock()
		mux.ServeHTTP(w, r)
	})))
}
