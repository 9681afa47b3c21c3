// Writes 1,000 items and reads them back on one pipelined stream.
//
//	go generate && go run . 127.0.0.1:7500
package main

//go:generate sh generate.sh

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"time"

	pb "dynamo-kv/dynamov1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

func buildOperations() (operations []*pb.Operation) {
	for number := range 1000 {
		key := fmt.Appendf(nil, "go-%d", number)
		// The operation id makes the put safe to resend if the stream breaks.
		put := &pb.PutRequest{Table: "session", Key: key, Value: key, OperationId: rand.Text()}
		// The get runs after the put, because both name the same item.
		get := &pb.GetRequest{Table: "session", Key: key}
		operations = append(operations,
			&pb.Operation{Request: &pb.Operation_Put{Put: put}},
			&pb.Operation{Request: &pb.Operation_Get{Get: get}})
	}
	// This one fails alone.
	get := &pb.GetRequest{Table: "no-such-table", Key: []byte("key")}
	return append(operations, &pb.Operation{Request: &pb.Operation_Get{Get: get}})
}

// send blocks while the node applies backpressure, so it needs a goroutine of its own.
func send(stream pb.Pipeline_ExecuteClient, operations []*pb.Operation) {
	for batch := range slices.Chunk(operations, 100) {
		if stream.Send(&pb.PipelineRequest{Operations: batch}) != nil {
			return // Recv reports the status.
		}
	}
	stream.CloseSend()
}

func receive(stream pb.Pipeline_ExecuteClient) error {
	written, found := 0, 0
	for {
		response, err := stream.Recv()
		if err == io.EOF {
			fmt.Printf("wrote %d items, found %d\n", written, found)
			return nil
		}
		if err != nil {
			return err
		}
		for _, result := range response.Results {
			switch {
			case result.GetError() != nil:
				fmt.Println("failed:", result.GetError().Failure.Code)
			case result.GetPut() != nil:
				written++
			case result.GetGet().GetFound():
				found++
			}
		}
	}
}

func run(address string) error {
	connection, err := grpc.NewClient(address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(24<<20)))
	if err != nil {
		return err
	}
	defer connection.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	stream, err := pb.NewPipelineClient(connection).Execute(ctx)
	if err != nil {
		return err
	}
	go send(stream, buildOperations())
	return receive(stream)
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: go run . HOST:GRPC_PORT")
	}
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}
