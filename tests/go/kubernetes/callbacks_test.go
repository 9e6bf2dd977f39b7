package kubernetes

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage/etcd3"
	utilfeature "k8s.io/apiserver/pkg/util/feature"

	"polyraft/tests/cluster"
)

// checkStored requires a pod at the key, without the fields that the store derives when it reads.
func (s *store) checkStored(ctx context.Context, t *testing.T, key string) {
	response, err := s.client.Get(ctx, key)
	must(t, err)
	if len(response.Kvs) != 1 {
		t.Fatalf("%s is not stored", key)
	}
	var pod example.Pod
	must(t, runtime.DecodeInto(s.codec, bytes.TrimPrefix(response.Kvs[0].Value, []byte(valuePrefix)), &pod))
	if pod.ResourceVersion != "" || pod.SelfLink != "" {
		t.Errorf("%s is stored with the version %q and the link %q", key, pod.ResourceVersion, pod.SelfLink)
	}
}

// checkCalls requires that a list decoded each object once, and doubled its page size with each request.
func (s *store) checkCalls(t *testing.T, pageSize, objects uint64) {
	const pageSizeMax = 10000
	if decoded := s.prefixer.GetReadsAndReset(); decoded != objects {
		t.Errorf("the list decoded %d objects instead of %d", decoded, objects)
	}
	expected := uint64(1)
	// The suite counts the first page as one object.
	for covered := uint64(1); pageSize > 0 && covered < objects; expected++ {
		pageSize = min(2*pageSize, pageSizeMax)
		covered += pageSize
	}
	if requests := s.reads.GetReadsAndReset() + s.reads.GetStreamReadsAndReset(); requests != expected {
		t.Errorf("the list made %d requests instead of %d", requests, expected)
	}
}

// nextRevision writes a key outside of the store's prefix.
func (s *store) nextRevision(ctx context.Context, t *testing.T) int64 {
	response, err := s.client.Put(ctx, "unrelated", "")
	must(t, err)
	return response.Header.Revision
}

// compact compacts as an API server does, and waits until the store has seen it.
func (s *store) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	revision, err := strconv.ParseInt(resourceVersion, 10, 64)
	must(t, err)
	// Compact is conditional on the number of compactions so far, and returns that number if the guess is wrong.
	count, _, compacted, err := etcd3.Compact(ctx, s.client, 0, revision)
	if err == nil && compacted != revision {
		_, _, _, err = etcd3.Compact(ctx, s.client, count, revision)
	}
	must(t, err)
	if !utilfeature.DefaultFeatureGate.Enabled(features.ListFromCacheSnapshot) {
		return
	}
	must(t, cluster.Retry(func(context.Context) error {
		if seen := s.CompactRevision(); seen != revision {
			return fmt.Errorf("the store has seen a compaction at %d instead of %d", seen, revision)
		}
		return nil
	}))
}

// keys lists the store's keys for its estimate of object sizes.
func (s *store) keys(ctx context.Context) (keys []string, err error) {
	response, err := s.client.Get(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	for _, pair := range response.Kvs {
		keys = append(keys, string(pair.Key))
	}
	return keys, nil
}
