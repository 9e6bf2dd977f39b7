// Package kubernetes runs Kubernetes' storage tests against a cluster of three nodes.
package kubernetes

import (
	"context"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"polyraft/tests/cluster"
)

// The test of progress notifications waits for one.
const progressInterval = time.Second

// keyspaces hands out empty keyspaces at revision 1: polyraft's of one cluster, or a new etcd cluster each.
type keyspaces struct {
	polyraft *cluster.Cluster
	names    []string
	used     int
}

func startKeyspaces(t *testing.T, count int) *keyspaces {
	k := &keyspaces{}
	for at := range count {
		k.names = append(k.names, fmt.Sprintf("test-%d", at))
	}
	if !*cluster.IsEtcd {
		k.polyraft = startCluster(t, k.names)
	}
	return k
}

// next returns the configuration of a client for an unused keyspace.
//
// The client talks to one node, because the tests expect a watch to start after the writes before it. The nodes take
// turns, so leaders and followers both serve.
func (k *keyspaces) next(t *testing.T) clientv3.Config {
	c, name, turn := k.polyraft, k.names[k.used], k.used
	k.used++
	if c == nil {
		c = startCluster(t, nil)
	}
	config := c.Nodes[turn%len(c.Nodes)].ClientConfig(inKeyspace(name)...)
	client, err := clientv3.New(config)
	must(t, err)
	defer client.Close()
	// Some tests have deadlines of 3 s, which the keyspace's first election must not use up.
	must(t, cluster.Retry(func(ctx context.Context) error {
		response, err := client.Get(ctx, "any")
		if err == nil && response.Header.Revision != 1 {
			t.Fatalf("a new keyspace is at revision %d", response.Header.Revision)
		}
		return err
	}))
	return config
}

func startCluster(t *testing.T, keyspaces []string) *cluster.Cluster {
	c, err := cluster.Start(cluster.Options{Nodes: 3, Keyspaces: keyspaces, ProgressInterval: progressInterval})
	must(t, err)
	t.Cleanup(c.Stop)
	return c
}

// inKeyspace names the keyspace in every call. etcd ignores it.
func inKeyspace(name string) []grpc.DialOption {
	named := func(ctx context.Context) context.Context {
		return metadata.AppendToOutgoingContext(ctx, "polyraft-keyspace", name)
	}
	unary := func(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		return invoke(named(ctx), method, request, reply, connection, options...)
	}
	stream := func(ctx context.Context, description *grpc.StreamDesc, connection *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		return open(named(ctx), description, connection, method, options...)
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream)}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
