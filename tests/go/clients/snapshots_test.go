package clients

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"polyraft/tests/cluster"
)

// A keyspace grows by one row at a time, and the snapshot of every size must be a sound bbolt file.
//
// A page has 4,080 bytes for elements, and each element has a header of 16 bytes. The keys of the bucket "key" are
// revisions of 17 bytes, so a branch page there has up to 123 children.
func TestSnapshots(t *testing.T) {
	for _, shape := range []struct {
		name, bucket string
		rows         int
		add          func(ctx context.Context, client *clientv3.Client, row int) error
	}{
		// About 80 pairs fill a leaf.
		{"small pairs", "key", 170, putOf(1)},
		// Two pairs fill a leaf: the second branch page begins at 247 pairs, the third at 493.
		{"two pairs per leaf", "key", 500, putOf(1500)},
		// Each leaf overflows into a second page.
		{"pairs above a page", "key", 130, putOf(5000)},
		// Four roles fill a leaf and nine children a branch: a third level of branches begins at 325 roles.
		{"long role names", "authRoles", 370, addRole},
	} {
		t.Run(shape.name, func(t *testing.T) {
			client := connect(t, startCluster(t, 1).Nodes[0].ClientConfig())
			path := filepath.Join(t.TempDir(), "snapshot.db")
			for rows := 0; rows <= shape.rows; rows++ {
				ctx, cancel := context.WithTimeout(t.Context(), cluster.Timeout)
				if rows > 0 {
					must(t, shape.add(ctx, client, rows))
				}
				must(t, saveSnapshot(ctx, client, path))
				cancel()
				if err := checkBolt(path, shape.bucket, rows); err != nil {
					t.Errorf("%d rows: %v", rows, err)
				}
			}
		})
	}
}

func putOf(valueBytes int) func(context.Context, *clientv3.Client, int) error {
	return func(ctx context.Context, client *clientv3.Client, row int) error {
		_, err := client.Put(ctx, fmt.Sprintf("%04d", row), strings.Repeat("v", valueBytes))
		return err
	}
}

func addRole(ctx context.Context, client *clientv3.Client, row int) error {
	_, err := client.RoleAdd(ctx, fmt.Sprintf("%0400d", row))
	return err
}

// saveSnapshot checks the hash at the end of a snapshot, and writes the database before it to path.
func saveSnapshot(ctx context.Context, client *clientv3.Client, path string) error {
	snapshot, err := client.SnapshotWithVersion(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Snapshot.Close()
	all, err := io.ReadAll(snapshot.Snapshot)
	if err != nil {
		return err
	}
	database := all[:max(0, len(all)-sha256.Size)]
	if hash := sha256.Sum256(database); !bytes.Equal(hash[:], all[len(database):]) {
		return errors.New("the snapshot does not end with its SHA-256")
	}
	return os.WriteFile(path, database, 0o600)
}
