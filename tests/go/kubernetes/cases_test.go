package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/feature"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/component-base/featuregate"
)

// testCase is one function of the suite, with the feature gates and arguments that it needs on an etcd3 store.
type testCase struct {
	name  string
	gates gates
	run   func(context.Context, *testing.T, *store)
}

type gates map[featuregate.Feature]bool

var (
	unsafeDeletion   = gates{features.AllowUnsafeMalformedObjectDeletion: true}
	noUnsafeDeletion = gates{features.AllowUnsafeMalformedObjectDeletion: false}
	concurrentDecode = gates{features.ConcurrentWatchObjectDecode: true}
	// With this gate the store watches for compactions, which costs one more read.
	compactionWatch   = gates{features.ListFromCacheSnapshot: true}
	noCompactionWatch = gates{features.ListFromCacheSnapshot: false}
)

func allCases() []testCase {
	return slices.Concat(objectCases(), corruptionCases(), listCases(), watchCases(),
		rangeStreamCases(false), rangeStreamCases(true))
}

// plain makes a case of a function that takes only a store, and names the case after it.
func plain[Store any](run func(context.Context, *testing.T, Store)) testCase {
	name := path.Ext(runtime.FuncForPC(reflect.ValueOf(run).Pointer()).Name())
	name = strings.TrimPrefix(strings.TrimPrefix(name, ".Run"), "Test")
	return testCase{name, nil, func(ctx context.Context, t *testing.T, s *store) { run(ctx, t, any(s).(Store)) }}
}

func objectCases() []testCase {
	return []testCase{
		plain(suite.RunTestCreateWithTTL),
		plain(suite.RunTestCreateWithKeyExist),
		plain(suite.RunTestKeySchema),
		plain(suite.RunTestUnconditionalDelete),
		plain(suite.RunTestConditionalDelete),
		plain(suite.RunTestDeleteWithSuggestion),
		plain(suite.RunTestDeleteWithSuggestionAndConflict),
		plain(suite.RunTestDeleteWithSuggestionOfDeletedObject),
		plain(suite.RunTestDeleteWithConflict),
		plain(suite.RunTestValidateDeletionWithSuggestion),
		plain(suite.RunTestValidateDeletionWithOnlySuggestionValid),
		plain(suite.RunTestPreconditionalDeleteWithSuggestion),
		plain(suite.RunTestPreconditionalDeleteWithOnlySuggestionPass),
		plain(suite.RunTestGuaranteedUpdateWithTTL),
		plain(suite.RunTestGuaranteedUpdateWithConflict),
		plain(suite.RunTestGuaranteedUpdateWithSuggestionAndConflict),
		plain(suite.RunTestGuaranteedUpdateChecksStoredData),
		plain(suite.RunTestTransformationFailure),
		{"Get", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestGet(ctx, t, s, s.nextRevision)
		}},
		{"OptimisticConcurrency", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestOptimisticConcurrency(ctx, t, s, false, s.lists)
		}},
		{"DeleteOnce", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestDeleteOnce(ctx, t, s, "", s.codec)
		}},
		{"UpdateOnce", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestUpdateOnce(ctx, t, s, "", s.codec)
		}},
		{"Create", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestCreate(ctx, t, s, s.checkStored)
		}},
		{"GuaranteedUpdate", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestGuaranteedUpdate(ctx, t, s, s.checkStored)
		}},
		{"Stats", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestStats(ctx, t, s, s.codec, s.transformer, false)
		}},
		{"StatsWithSizes", nil, func(ctx context.Context, t *testing.T, s *store) {
			must(t, s.EnableResourceSizeEstimation(s.keys))
			suite.RunTestStats(ctx, t, s, s.codec, s.transformer, true)
		}},
	}
}

func corruptionCases() []testCase {
	return []testCase{
		{"DeleteWithConflictAndMissingError", unsafeDeletion, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(ctx, t, s, s.codec.isBroken.Store)
		}},
		{"DeleteWithSuggestionAndMissingError", unsafeDeletion, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(ctx, t, s)
		}},
		{"DeleteExpectedTransformError", unsafeDeletion, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestDeleteExpectedTransformOrDecodeError(ctx, t, s, s.transformer.isBroken.Store)
		}},
		{"DeleteExpectedDecodeError", unsafeDeletion, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestDeleteExpectedTransformOrDecodeError(ctx, t, s, s.codec.isBroken.Store)
		}},
		{"GetListWithErrorAggregation", unsafeDeletion, func(ctx context.Context, t *testing.T, s *store) {
			s.Interface = etcd3.NewStoreWithUnsafeCorruptObjectDeletion(s.Interface, pods)
			suite.RunTestGetListWithErrorAggregation(ctx, t, s, corruptionError())
		}},
		{"GetListWithoutErrorAggregation", noUnsafeDeletion, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestGetListWithoutErrorAggregation(ctx, t, s, corruptionError())
		}},
		{"WatchWithUnsafeDelete", unsafeDeletion, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestWatchWithUnsafeDelete(ctx, t, s, corruptionError())
		}},
	}
}

func listCases() []testCase {
	return []testCase{
		plain(suite.RunTestListPaging),
		plain(suite.RunTestGetListRecursivePrefix),
		plain(suite.RunTestNamespaceScopedList),
		plain(suite.RunTestListResourceVersionMatch),
		{"GetListNonRecursive", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestGetListNonRecursive(ctx, t, s.nextRevision, s)
		}},
		{"ListContinuation", noCompactionWatch, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestListContinuation(ctx, t, s, s.checkCalls)
		}},
		{"ListContinuationWithFilter", noCompactionWatch, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestListContinuationWithFilter(ctx, t, s, s.checkCalls)
		}},
		{"ListPaginationRareObject", noCompactionWatch, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestListPaginationRareObject(ctx, t, s, s.checkCalls)
		}},
		{"ListInconsistentContinuation", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestListInconsistentContinuation(ctx, t, s, s.compact)
		}},
		{"CompactRevision", compactionWatch, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestCompactRevision(ctx, t, s, s.nextRevision, s.compact)
		}},
	}
}

func watchCases() []testCase {
	return []testCase{
		plain(suite.RunTestWatch),
		plain(suite.RunTestClusterScopedWatch),
		plain(suite.RunTestNamespaceScopedWatch),
		plain(suite.RunTestDeleteTriggerWatch),
		plain(suite.RunTestWatchFromNonZero),
		plain(suite.RunTestDelayedWatchDelivery),
		plain(suite.RunTestWatchError),
		plain(suite.RunTestWatchContextCancel),
		plain(suite.RunTestWatcherTimeout),
		plain(suite.RunTestWatchInitializationSignal),
		plain(suite.RunSendInitialEventsBackwardCompatibility),
		plain(suite.RunWatchErrorIsBlockingFurtherEvents),
		{"WatchDeleteEventObjectHaveLatestRV", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestWatchDeleteEventObjectHaveLatestRV(ctx, t, s, true, false, nil)
		}},
		{"WatchWithoutPrevKV", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestWatchDeleteEventObjectHaveLatestRV(ctx, t, s, true, true, nil)
		}},
		{"WatchWithoutPrevKVReverseError", nil, func(ctx context.Context, t *testing.T, s *store) {
			refusal := errors.New("no key is valid")
			s.reverseKey = func(string) (string, string, error) { return "", "", refusal }
			suite.RunTestWatchWithoutPrevKVReverseError(ctx, t, s, refusal)
		}},
		{"WatchMultiKeyTransaction", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestWatchMultiKeyTransaction(ctx, t, s, s.client)
		}},
		{"WatchResync", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestWatchResync(ctx, t, s, false, false, s.compact, nil, nil)
		}},
		{"WatchFromZero", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestWatchFromZero(ctx, t, s, s.compact)
		}},
		{"ProgressNotify", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunOptionalTestProgressNotify(ctx, t, s, s.nextRevision)
		}},
		{"WatchDispatchBookmarkEvents", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestWatchDispatchBookmarkEvents(ctx, t, s, false)
		}},
	}
}

// rangeStreamCases run twice: lists and initial events are read by Range, or by RangeStream.
func rangeStreamCases(isOn bool) []testCase {
	cases := []testCase{
		{"List", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestList(ctx, t, s, s.compact, false, s.lists)
			// The store falls back to Range if the server lacks RangeStream.
			isServed := feature.DefaultFeatureSupportChecker.Supports(storage.RangeStream)
			if calls := s.reads.GetStreamReadsAndReset(); isOn != (calls > 0 && isServed) {
				t.Errorf("RangeStream was called %d times; the server has it: %t", calls, isServed)
			}
		}},
		{"ConsistentList", nil, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunTestConsistentList(ctx, t, s, s.nextRevision, false, true, false)
		}},
		{"WatchSemanticsWithConcurrentDecode", concurrentDecode, func(ctx context.Context, t *testing.T, s *store) {
			suite.RunWatchSemantics(ctx, t, s)
		}},
		plain(suite.RunWatchSemantics),
		plain(suite.RunWatchSemanticInitialEventsExtended),
		plain(suite.RunWatchListMatchSingle),
	}
	for at, c := range cases {
		cases[at].name = fmt.Sprintf("%s,RangeStream=%t", c.name, isOn)
		cases[at].gates = gates{features.EtcdRangeStream: isOn}
		maps.Copy(cases[at].gates, c.gates)
	}
	return cases
}
