// Package clients checks polyraft against etcd's current client, API, file format and flags.
package clients

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"polyraft/tests/cluster"
)

// startCluster starts a cluster that ends with the test.
func startCluster(t *testing.T, nodes int) *cluster.Cluster {
	c, err := cluster.Start(cluster.Options{Nodes: nodes})
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Logs())
		}
		c.Stop()
	})
	return c
}

// connect returns a client that is closed with the test.
func connect(t *testing.T, config clientv3.Config) *clientv3.Client {
	client, err := clientv3.New(config)
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
