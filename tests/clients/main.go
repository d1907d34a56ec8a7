// Stock clients that keep their connections open, and a server for them:
//
//	clients serve
//	clients pools PROXY SERVICE...
//	clients grpc SERVICE
//	clients api SERVICE PKI_DIRECTORY
//	clients elect LEASE
//
// Clients print the line "ready" once all have had an answer. When their standard input ends, they go on until they
// have recovered, and then print their calls as JSON.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
)

func main() {
	j := &journal{calls: map[string][]*call{}, open: map[*call]bool{}, logged: map[string]bool{}}
	switch args := os.Args[1:]; {
	case len(args) == 1 && args[0] == "serve":
		serve()
		return
	case len(args) == 2 && args[0] == "elect":
		elect(args[1])
	case len(args) == 2 && args[0] == "grpc":
		startChannels(j, args[1])
	case len(args) >= 3 && args[0] == "pools":
		startPools(j, args[1], args[2:])
	case len(args) == 3 && args[0] == "api":
		startControllers(j, args[1], args[2])
	default:
		log.Fatal("usage: clients serve | pools PROXY SERVICE... | grpc SERVICE | api SERVICE PKI_DIRECTORY | elect LEASE")
	}
	j.starting.Wait()
	fmt.Println("ready")
	must(io.Copy(io.Discard, os.Stdin))
	must(os.Stdout.Write(must(json.Marshal(j.finish()))))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
