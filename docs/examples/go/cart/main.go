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

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func connect(nodes, serviceConfig string) (*grpc.ClientConn, error) {
	var state resolver.State
	for node := range strings.SplitSeq(nodes, ",") {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: node})
	}
	list := manual.NewBuilderWithScheme("nodes")
	list.InitialState(state)
	return grpc.NewClient("nodes:///dynamo",
		grpc.WithResolvers(list),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(serviceConfig),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}),
		grpc.WithUnaryInterceptor(retrySlowCalls))
}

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

// retrySlowCalls repeats a call that has no response after 1, 2 and 4 s. Table changes are not idempotent.
func retrySlowCalls(ctx context.Context, method string, request, reply any,
	conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	for limit := time.Second; limit <= 4*time.Second && !strings.Contains(method, "Table"); limit *= 2 {
		attempt, cancel := context.WithTimeout(ctx, limit)
		err := invoke(attempt, method, request, reply, conn, options...)
		cancel()
		if status.Code(err) != codes.DeadlineExceeded {
			return err
		}
	}
	return invoke(ctx, method, request, reply, conn, options...)
}

func run(nodes, user string) error {
	serviceConfig, err := os.ReadFile("../service_config.json")
	if err != nil {
		return err
	}
	connection, err := connect(nodes, string(serviceConfig))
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
