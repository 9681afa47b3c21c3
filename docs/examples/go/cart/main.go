// Adds each line of the input to a user's cart, and prints the cart. In the parent directory:
//
//	go generate && echo apples | go run ./cart 127.0.0.1:7500,127.0.0.1:7501,127.0.0.1:7502 erin
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"

	pb "dynamo-kv/dynamov1"

	"google.golang.org/protobuf/proto"
)

func addToCart(ctx context.Context, kv pb.KVClient, user, product string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	read, err := kv.Get(ctx, &pb.GetRequest{Table: "cart", Key: []byte(user)})
	if err != nil {
		return nil, err
	}
	cart := []string{product}
	for _, value := range read.Values {
		var sibling []string
		if err := json.Unmarshal(value, &sibling); err != nil {
			return nil, err
		}
		cart = append(cart, sibling...)
	}
	slices.Sort(cart)
	cart = slices.Compact(cart)
	value, _ := json.Marshal(cart) // Strings always encode.
	_, err = kv.Put(ctx, &pb.PutRequest{Table: "cart", Key: []byte(user), Value: value,
		Context: read.Context, OperationId: rand.Text(), TtlMs: proto.Uint64(86_400_000)})
	return cart, err
}

func run(nodes, user string) error {
	connection, err := connect(nodes)
	if err != nil {
		return err
	}
	defer connection.Close()
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		cart, err := addToCart(context.Background(), pb.NewKVClient(connection), user, lines.Text())
		if err != nil {
			return err
		}
		fmt.Println(strings.Join(cart, " "))
	}
	return lines.Err()
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: go run ./cart HOST:GRPC_PORT,... USER")
	}
	if err := run(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}
