package kubernetes

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	etcdkube "go.etcd.io/etcd/client/v3/kubernetes"
	"k8s.io/apimachinery/pkg/api/apitesting"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/feature"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/utils/clock"
)

// The suite expects these two prefixes: of keys, and of stored values.
const keyPrefix, valuePrefix = "/pods/", "test!"

var pods = schema.GroupResource{Resource: "pods"}

// store is Kubernetes' etcd3 store on an empty keyspace, with the parts that the tests inspect or replace.
type store struct {
	storage.Interface
	client      *clientv3.Client
	reads       *suite.KVRecorder
	lists       *suite.KubernetesRecorder
	codec       *breakableCodec
	prefixer    *suite.PrefixTransformer
	transformer *swappableTransformer
	// reverseKey gives the name and namespace of a key, for watches that do not ask for the previous value.
	reverseKey storage.ReverseKeyFunc
}

func newStore(t *testing.T, config clientv3.Config) *store {
	client, err := etcdkube.New(config)
	must(t, err)
	t.Cleanup(func() { client.Close() })
	s := &store{client: client.Client, codec: &breakableCodec{Codec: podCodec(t)}}
	s.lists = suite.NewKubernetesRecorder(client.Kubernetes)
	s.reads = suite.NewKVRecorder(client.KV, s.lists)
	client.Kubernetes, client.KV = s.lists, s.reads
	s.prefixer = suite.NewPrefixTransformer([]byte(valuePrefix), false)
	s.transformer = &swappableTransformer{current: s.prefixer}
	s.reverseKey = suite.PodReverseKeyFunc(keyPrefix, true)

	// This global remembers which calls a server lacks. One test must not decide that for the next.
	feature.DefaultFeatureSupportChecker = feature.NewDefaultFeatureSupportChecker()
	// With an interval of 0 the compactor only watches the compactions of others.
	compactor := etcd3.NewCompactor(s.client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	// The default adds up to a minute to a lease, and the tests wait 30 s for an object to expire.
	leases := etcd3.NewDefaultLeaseManagerConfig()
	leases.ReuseDurationSeconds = 1
	versioner := storage.APIObjectVersioner{}
	inner, err := etcd3.New(client, compactor, s.codec,
		func() runtime.Object { return &example.Pod{} }, func() runtime.Object { return &example.PodList{} },
		func(key string) (string, string, error) { return s.reverseKey(key) },
		"", keyPrefix, pods, s.transformer, leases, etcd3.NewDefaultDecoder(s.codec, versioner), versioner)
	must(t, err)
	t.Cleanup(inner.Close)
	s.Interface = inner
	return s
}

func (s *store) UnderlyingStorage() storage.Interface {
	return s.Interface
}

func podCodec(t *testing.T) runtime.Codec {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	must(t, example.AddToScheme(scheme))
	must(t, examplev1.AddToScheme(scheme))
	return apitesting.TestCodec(serializer.NewCodecFactory(scheme), examplev1.SchemeGroupVersion)
}
