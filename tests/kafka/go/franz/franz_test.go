// Checks the brokers with franz-go.
package franz

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	. "polyraft/kafka/rig"
)

// begin returns the context of a test that runs beside the others.
func begin(t *testing.T) context.Context {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*Wait)
	t.Cleanup(cancel)
	return ctx
}

func connect(t *testing.T, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(Brokers()...), kgo.MetadataMinAge(100*time.Millisecond))...)
	OK(t, err)
	t.Cleanup(client.Close)
	return client
}

func create(ctx context.Context, t *testing.T, partitions int32) string {
	topic := Unique()
	_, err := kadm.NewClient(connect(t)).CreateTopic(ctx, partitions, int16(len(Brokers())), nil, topic)
	OK(t, err)
	return topic
}

func produce(ctx context.Context, t *testing.T, topic string, values []string, options ...kgo.Opt) []*kgo.Record {
	var records []*kgo.Record
	for _, value := range values {
		records = append(records, &kgo.Record{Topic: topic, Value: []byte(value)})
	}
	options = append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1))
	OK(t, connect(t, options...).ProduceSync(ctx, records...).FirstErr())
	return records
}

func receive(ctx context.Context, t *testing.T, client *kgo.Client, count int) (records []*kgo.Record, values []string) {
	for len(records) < count {
		fetches := client.PollRecords(ctx, count-len(records))
		OK(t, fetches.Err())
		for _, record := range fetches.Records() {
			records, values = append(records, record), append(values, string(record.Value))
		}
	}
	return records, values
}

func TestCodecsAndAcks(t *testing.T) {
	ctx := begin(t)
	topic := create(ctx, t, 1)
	reader := connect(t, kgo.ConsumeTopics(topic))
	produce(ctx, t, topic, []string{"first"})
	receive(ctx, t, reader, 1)
	end := int64(1)
	codecs := []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
	for number, codec := range codecs {
		for mode, acks := range []kgo.Acks{kgo.NoAck(), kgo.LeaderAck(), kgo.AllISRAcks()} {
			values := Values(50, fmt.Sprint(number, mode))
			sent := produce(ctx, t, topic, values, kgo.ProducerBatchCompression(codec), kgo.RequiredAcks(acks), kgo.DisableIdempotentWrite())
			records, seen := receive(ctx, t, reader, 50)
			Equal(t, seen, values)
			Equal(t, records[0].Offset, end)
			Equal(t, slices.ContainsFunc(records, func(r *kgo.Record) bool { return int(r.Attrs.CompressionType()) == number }), true)
			if acks != kgo.NoAck() {
				Equal(t, sent[49].Offset, end+49)
			}
			end += 50
		}
	}
}

func TestIdempotence(t *testing.T) {
	ctx := begin(t)
	topic, values := create(ctx, t, 1), Values(2000, "value")
	sent := produce(ctx, t, topic, values, kgo.ProducerBatchMaxBytes(1024))
	records, seen := receive(ctx, t, connect(t, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted())), 2000)
	Equal(t, seen, values)
	Equal(t, []int64{sent[1999].Offset, records[1999].Offset}, []int64{1999, 1999})
	Equal(t, records[0].ProducerID >= 0, true)
}

func TestOffsetsByTime(t *testing.T) {
	ctx := begin(t)
	topic, start := create(ctx, t, 1), time.Now().Add(-time.Minute).UnixMilli()
	producer := connect(t, kgo.UnknownTopicRetries(-1))
	for at := range int64(3) {
		record := &kgo.Record{Topic: topic, Value: fmt.Append(nil, at), Timestamp: time.UnixMilli(start + 10*at)}
		OK(t, producer.ProduceSync(ctx, record).FirstErr())
	}
	_, seen := receive(ctx, t, connect(t, kgo.ConsumeTopics(topic), kgo.ConsumeStartOffset(kgo.NewOffset().AfterMilli(start+5))), 2)
	Equal(t, seen, []string{"1", "2"})
}

func TestCommits(t *testing.T) {
	ctx := begin(t)
	topic, group, values := create(ctx, t, 1), Unique(), Values(30, "value")
	produce(ctx, t, topic, values)
	options := []kgo.Opt{kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group), kgo.DisableAutoCommit()}
	first, admin := connect(t, options...), kadm.NewClient(connect(t))
	records, _ := receive(ctx, t, first, 20)
	OK(t, first.CommitRecords(ctx, records[11]))
	Eventually(t, "a lag of 18", func() bool {
		lags, err := admin.Lag(ctx, group)
		return err == nil && lags[group].State == "Stable" && lags[group].Lag.Total() == 18
	})
	_, err := admin.DeleteGroup(ctx, group)
	Equal(t, errors.Is(err, kerr.NonEmptyGroup), true)
	first.Close()
	second := connect(t, options...)
	_, seen := receive(ctx, t, second, 18)
	Equal(t, seen, values[12:])
	second.Close()
	_, err = admin.DeleteGroup(ctx, group)
	OK(t, err)
}

func join(t *testing.T, topic string, options ...kgo.Opt) *Member {
	member := &Member{}
	client := connect(t, append(options, kgo.ConsumeTopics(topic), kgo.ConsumerGroup(topic), kgo.HeartbeatInterval(300*time.Millisecond),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, given map[string][]int32) { member.Assign(given[topic]) }),
		kgo.OnPartitionsRevoked(func(_ context.Context, _ *kgo.Client, taken map[string][]int32) { member.Revoke(taken[topic]) }))...)
	member.Leave = client.Close
	return member
}

func TestEager(t *testing.T) {
	topic := create(begin(t), t, 4)
	Rebalance(t, 4, func() *Member { return join(t, topic, kgo.Balancers(kgo.RangeBalancer())) })
}

func TestCooperative(t *testing.T) {
	topic := create(begin(t), t, 4)
	Rebalance(t, 2, func() *Member { return join(t, topic, kgo.Balancers(kgo.CooperativeStickyBalancer())) })
}

func TestStaticMembers(t *testing.T) {
	topic := create(begin(t), t, 4)
	Restart(t, func(instance string) *Member {
		return join(t, topic, kgo.InstanceID(instance), kgo.Balancers(kgo.RangeBalancer()))
	})
}

func TestAdmin(t *testing.T) {
	ctx := begin(t)
	topic, admin := create(ctx, t, 1), kadm.NewClient(connect(t))
	produce(ctx, t, topic, Values(10, "value"))
	grown, err := admin.UpdatePartitions(ctx, 3, topic)
	OK(t, errors.Join(err, grown.Error()))
	altered, err := admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Name: "retention.ms", Value: new("3600000")}}, topic)
	OK(t, err)
	OK(t, altered[0].Err)
	Eventually(t, "the setting", func() bool {
		described, err := admin.DescribeTopicConfigs(ctx, topic)
		return err == nil && slices.ContainsFunc(described[0].Configs, func(c kadm.Config) bool { return c.Key == "retention.ms" && c.MaybeValue() == "3600000" })
	})
	deleted, err := admin.DeleteRecords(ctx, kadm.OffsetsList{{Topic: topic, At: 4}}.Offsets())
	OK(t, errors.Join(err, deleted.Error()))
	Eventually(t, "three partitions, the first from offset 4", func() bool {
		starts, err := admin.ListStartOffsets(ctx, topic)
		return err == nil && starts.Error() == nil && len(starts[topic]) == 3 && starts[topic][0].Offset == 4
	})
	folders, err := admin.DescribeAllLogDirs(ctx, nil)
	OK(t, err)
	Equal(t, len(folders), len(Brokers()))
	_, err = admin.DeleteTopic(ctx, topic)
	OK(t, err)
	Eventually(t, "the deletion", func() bool {
		topics, err := admin.ListTopics(ctx)
		return err == nil && !topics.Has(topic)
	})
}

// A sender notes which broker has sent the last batch.
type sender struct{ atomic.Int32 }

func (s *sender) OnFetchBatchRead(broker kgo.BrokerMetadata, _ string, _ int32, _ kgo.FetchBatchMetrics) {
	s.Store(broker.NodeID)
}

func TestFollower(t *testing.T) {
	ctx := begin(t)
	topic, values := create(ctx, t, 1), Values(10, "value")
	produce(ctx, t, topic, values)
	for broker := int32(1); int(broker) <= len(Brokers()); broker++ {
		Eventually(t, fmt.Sprint("records from broker ", broker), func() bool {
			var last sender
			reader := connect(t, kgo.ConsumeTopics(topic), kgo.Rack(fmt.Sprint("r", broker)), kgo.WithHooks(&last))
			defer reader.Close()
			_, seen := receive(ctx, t, reader, 10)
			Equal(t, seen, values)
			return last.Load() == broker
		})
	}
}

func TestRefusals(t *testing.T) {
	ctx := begin(t)
	Refused(t, "INVALID_CONFIG", func() error {
		_, err := kadm.NewClient(connect(t)).CreateTopic(ctx, 1, -1, map[string]*string{"cleanup.policy": new("shred")}, Unique())
		return err
	})
}
