package clients

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
)

// observeConnection records what etcd's client hides: a second connection, and the errors that end its streams.
func observeConnection(history *timeline) []grpc.DialOption {
	var dials atomic.Int64
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		if number := dials.Add(1); number > 1 {
			history.lose("the connection", fmt.Sprintf("the client dials connection %d", number))
		}
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	intercept := func(ctx context.Context, description *grpc.StreamDesc, connection *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, description, connection, method, options...)
		if err != nil {
			return nil, err
		}
		return observedStream{stream, method, history}, nil
	}
	return []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithChainStreamInterceptor(intercept)}
}

type observedStream struct {
	grpc.ClientStream
	method  string
	history *timeline
}

func (s observedStream) RecvMsg(message any) error {
	err := s.ClientStream.RecvMsg(message)
	if err != nil {
		s.history.note("the end of a stream "+s.method, err.Error())
	}
	return err
}
