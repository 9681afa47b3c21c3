package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// connect opens a channel that fails over between nodes.
// For a secured cluster, set DYNAMO_TLS_CA, and DYNAMO_TLS_CERT or DYNAMO_ACCESS_KEY.
func connect(nodes string) (*grpc.ClientConn, error) {
	serviceConfig, err := os.ReadFile("../service_config.json")
	if err != nil {
		return nil, err
	}
	transport, err := loadCredentials()
	if err != nil {
		return nil, err
	}
	var state resolver.State
	for node := range strings.SplitSeq(nodes, ",") {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: node})
	}
	list := manual.NewBuilderWithScheme("nodes")
	list.InitialState(state)
	options := []grpc.DialOption{
		grpc.WithResolvers(list),
		grpc.WithTransportCredentials(transport),
		grpc.WithAuthority("nodes.dynamo.internal"), // Every node's certificate has this name.
		grpc.WithDefaultServiceConfig(string(serviceConfig)),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(24<<20), grpc.MaxRetryRPCBufferSize(25<<20)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}),
		grpc.WithUnaryInterceptor(hedgeSlowCalls),
	}
	if key := os.Getenv("DYNAMO_ACCESS_KEY"); key != "" {
		options = append(options, grpc.WithPerRPCCredentials(accessKey(key)))
	}
	return grpc.NewClient("nodes:///dynamo", options...)
}

func loadCredentials() (credentials.TransportCredentials, error) {
	ca, cert := os.Getenv("DYNAMO_TLS_CA"), os.Getenv("DYNAMO_TLS_CERT")
	if ca == "" {
		if cert != "" || os.Getenv("DYNAMO_ACCESS_KEY") != "" {
			return nil, errors.New("credentials need TLS; set DYNAMO_TLS_CA")
		}
		return insecure.NewCredentials(), nil
	}
	authorities, err := os.ReadFile(ca)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(authorities) {
		return nil, fmt.Errorf("%s has no PEM certificate; check DYNAMO_TLS_CA", ca)
	}
	if cert != "" {
		key := cmp.Or(os.Getenv("DYNAMO_TLS_KEY"), strings.TrimSuffix(cert, filepath.Ext(cert))+".key")
		pair, err := tls.LoadX509KeyPair(cert, key)
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return credentials.NewTLS(config), nil
}

// accessKey is the ID:SECRET that is sent with every call.
type accessKey string

func (key accessKey) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(key)}, nil
}

func (accessKey) RequireTransportSecurity() bool { return true }

// hedgeSlowCalls adds an attempt after 1 s without a response, then after 2 s more and so on, and
// returns the first response. A large request waits longer. Every attempt keeps the call's deadline,
// because a shorter one would fail the items of a large batch. The attempts share the call's
// options, so do not pass those that receive a result, such as grpc.Header.
func hedgeSlowCalls(ctx context.Context, method string, request, reply any,
	conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	if strings.Contains(method, "Table") { // Table changes are not idempotent.
		return invoke(ctx, method, request, reply, conn, options...)
	}
	var attempts sync.WaitGroup
	var running atomic.Int32
	var first sync.Once
	var result error
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	message := reply.(proto.Message)
	replyType := message.ProtoReflect().Type()
	sizeMiB := proto.Size(request.(proto.Message)) >> 20
	for delay := time.Duration(1+sizeMiB/4) * time.Second; ; delay *= 2 {
		running.Add(1)
		attempts.Go(func() {
			response := replyType.New().Interface()
			err := invoke(ctx, method, request, response, conn, options...)
			isBusy := status.Code(err) == codes.Unavailable || status.Code(err) == codes.ResourceExhausted
			if running.Add(-1) > 0 && isBusy {
				return // Another attempt may still succeed.
			}
			first.Do(func() {
				proto.Merge(message, response)
				result = err
				cancel()
			})
		})
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			attempts.Wait()
			return result
		}
	}
}
