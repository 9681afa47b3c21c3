// Sends encoded requests on the Go example's channel, for `Sender` in grpc_examples.py.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func send(channel *grpc.ClientConn, method, timeoutS, file string) (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), must(time.ParseDuration(timeoutS+"s")))
	defer cancel()
	var request, response emptypb.Empty // They carry any message as unknown fields.
	request.ProtoReflect().SetUnknown(must(os.ReadFile(file)))
	if err := channel.Invoke(ctx, method, &request, &response); err != nil {
		return int(status.Code(err)), os.WriteFile(file, []byte(err.Error()), 0o600)
	}
	return 0, os.WriteFile(file, response.ProtoReflect().GetUnknown(), 0o600)
}

func main() {
	channel := must(connect(os.Args[1]))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		statuses := make([]any, len(words)-2)
		var calls sync.WaitGroup
		for at, file := range words[2:] {
			calls.Go(func() { statuses[at] = must(send(channel, words[0], words[1], file)) })
		}
		calls.Wait()
		fmt.Println(statuses...)
	}
}
