package kubernetes

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/storage/etcd3"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
)

var errInjected = errors.New("injected fault")

// swappableTransformer lets a test replace the transformer of a store, whose own field is private.
type swappableTransformer struct {
	mutex    sync.Mutex
	current  value.Transformer
	isBroken atomic.Bool
}

func (s *swappableTransformer) get() value.Transformer {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.current
}

func (s *swappableTransformer) swap(next value.Transformer) (undo func()) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	before := s.current
	s.current = next
	return func() { s.swap(before) }
}

func (s *swappableTransformer) TransformFromStorage(ctx context.Context, data []byte, key value.Context) (
	[]byte, bool, error) {
	if s.isBroken.Load() {
		return nil, false, errInjected
	}
	return s.get().TransformFromStorage(ctx, data, key)
}

func (s *swappableTransformer) TransformToStorage(ctx context.Context, data []byte, key value.Context) ([]byte, error) {
	return s.get().TransformToStorage(ctx, data, key)
}

func (s *store) UpdateTransformer(modify suite.TransformerModifier) (undo func()) {
	return s.transformer.swap(modify(s.transformer.get()))
}

func (s *store) UpdatePrefixTransformer(modify suite.PrefixTransformerModifier) (undo func()) {
	copied := *s.transformer.get().(*suite.PrefixTransformer)
	return s.transformer.swap(modify(&copied))
}

// breakableCodec fails to decode while it is broken.
type breakableCodec struct {
	runtime.Codec
	isBroken atomic.Bool
}

func (c *breakableCodec) Decode(data []byte, kind *schema.GroupVersionKind, into runtime.Object) (
	runtime.Object, *schema.GroupVersionKind, error) {
	if c.isBroken.Load() {
		return nil, nil, errInjected
	}
	return c.Codec.Decode(data, kind, into)
}

// corruptionError returns etcd3's error for a corrupt object. The type is private, but a public wrapper makes one.
func corruptionError() error {
	broken := &swappableTransformer{}
	broken.isBroken.Store(true)
	wrapper := etcd3.WithCorruptObjErrorHandlingTransformer(broken)
	_, _, err := wrapper.TransformFromStorage(context.Background(), nil, nil)
	return err
}
