// Checks the brokers with Sarama, whose Version is left at its default.
package sarama

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/IBM/sarama"

	. "polyraft/kafka/rig"
)

func configure(changes ...func(*sarama.Config)) *sarama.Config {
	config := sarama.NewConfig()
	config.Metadata.Retry.Max, config.Producer.Retry.Max, config.Admin.Retry.Max = 200, 200, 200
	config.Admin.Timeout = 25 * time.Second
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Group.Heartbeat.Interval = 300 * time.Millisecond
	config.Consumer.Group.Session.Timeout = 45 * time.Second
	for _, change := range changes {
		change(config)
	}
	return config
}

func idempotent(config *sarama.Config) {
	config.Producer.Idempotent, config.Producer.RequiredAcks, config.Net.MaxOpenRequests = true, sarama.WaitForAll, 1
}

func connect(t *testing.T, changes ...func(*sarama.Config)) sarama.Client {
	client, err := sarama.NewClient(Brokers(), configure(changes...))
	OK(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func administer(t *testing.T) sarama.ClusterAdmin {
	admin, err := sarama.NewClusterAdminFromClient(connect(t))
	OK(t, err)
	return admin
}

// begin creates the topic of a test that runs beside the others.
func begin(t *testing.T, partitions int32) string {
	t.Parallel()
	topic := Unique()
	OK(t, administer(t).CreateTopic(topic, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: int16(len(Brokers()))}, false))
	return topic
}

func send(t *testing.T, messages []*sarama.ProducerMessage, change func(*sarama.Config)) {
	producer, err := sarama.NewSyncProducerFromClient(connect(t, change))
	OK(t, err)
	OK(t, errors.Join(producer.SendMessages(messages), producer.Close()))
}

// produce returns the offset of the last record.
func produce(t *testing.T, topic string, values []string, change func(*sarama.Config)) int64 {
	var messages []*sarama.ProducerMessage
	for _, value := range values {
		messages = append(messages, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
	}
	send(t, messages, change)
	return messages[len(messages)-1].Offset
}

func consume(t *testing.T, client sarama.Client, topic string, offset int64, count int) (values []string) {
	consumer, err := sarama.NewConsumerFromClient(client)
	OK(t, err)
	partition, err := consumer.ConsumePartition(topic, 0, offset)
	OK(t, err)
	defer partition.Close()
	for at := range int64(count) {
		select {
		case message := <-partition.Messages():
			Equal(t, message.Offset, offset+at)
			values = append(values, string(message.Value))
		case <-time.After(Wait):
			t.Fatalf("got %d of %d records", at, count)
		}
	}
	return values
}

func TestCodecsAndAcks(t *testing.T) {
	topic := begin(t, 1)
	end := produce(t, topic, []string{"first"}, idempotent) + 1
	reader := connect(t, func(config *sarama.Config) { config.Consumer.MaxWaitTime = 100 * time.Millisecond })
	for codec := sarama.CompressionNone; codec <= sarama.CompressionZSTD; codec++ {
		for _, acks := range []sarama.RequiredAcks{sarama.NoResponse, sarama.WaitForLocal, sarama.WaitForAll} {
			values := Values(50, fmt.Sprint(codec, acks))
			last := produce(t, topic, values, func(config *sarama.Config) {
				config.Producer.Compression, config.Producer.RequiredAcks = codec, acks
			})
			Equal(t, consume(t, reader, topic, end, 50), values)
			if end += 50; acks != sarama.NoResponse {
				Equal(t, last, end-1)
			}
		}
	}
}

func TestIdempotence(t *testing.T) {
	topic, values := begin(t, 1), Values(1000, "value")
	last := produce(t, topic, values, func(config *sarama.Config) { idempotent(config); config.Producer.Flush.MaxMessages = 20 })
	Equal(t, last, 999)
	Equal(t, consume(t, connect(t), topic, 0, 1000), values)
}

func TestOffsetsByTime(t *testing.T) {
	topic, start := begin(t, 1), time.Now().Add(-time.Minute).UnixMilli()
	var messages []*sarama.ProducerMessage
	for at := range int64(3) {
		messages = append(messages, &sarama.ProducerMessage{Topic: topic, Timestamp: time.UnixMilli(start + 10*at)})
	}
	send(t, messages, idempotent)
	client := connect(t)
	for when, expected := range map[int64]int64{sarama.OffsetOldest: 0, start + 5: 1, start + 21: -1, sarama.OffsetNewest: 3} {
		offset, err := client.GetOffset(topic, 0, when)
		OK(t, err)
		Equal(t, offset, expected)
	}
}

// A handler marks each record as read, and passes its offset on.
type handler struct {
	*Member
	offsets chan int64
}

func (handler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	h.Assign([]int32{claim.Partition()})
	defer h.Revoke([]int32{claim.Partition()})
	for message := range claim.Messages() {
		session.MarkMessage(message, "note")
		h.offsets <- message.Offset
	}
	return nil
}

// join adds a member to the group that is named after the topic.
func join(t *testing.T, topic string, changes ...func(*sarama.Config)) handler {
	group, err := sarama.NewConsumerGroup(Brokers(), topic, configure(changes...))
	OK(t, err)
	h, ended := handler{&Member{}, make(chan int64, 100)}, make(chan error, 1)
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		var err error
		for err == nil && ctx.Err() == nil {
			err = group.Consume(ctx, []string{topic}, h)
		}
		ended <- err
	}()
	h.Leave = func() {
		cancel()
		if err := errors.Join(<-ended, group.Close()); err != nil && !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}
	return h
}

func TestCommits(t *testing.T) {
	topic := begin(t, 1)
	for _, first := range []int64{0, 10} {
		produce(t, topic, Values(10, "value"), idempotent)
		member := join(t, topic)
		Eventually(t, "ten records", func() bool { return len(member.offsets) >= 10 })
		member.Leave()
		Equal(t, <-member.offsets, first)
	}
	admin := administer(t)
	committed, err := admin.ListConsumerGroupOffsets(topic, nil)
	OK(t, err)
	block := committed.GetBlock(topic, 0)
	Equal(t, fmt.Sprint(block.Offset, block.Metadata), "20note")
	described, err := admin.DescribeConsumerGroups([]string{topic})
	OK(t, err)
	Equal(t, described[0].State, "Empty")
	OK(t, admin.DeleteConsumerGroup(topic))
}

func TestEager(t *testing.T) {
	topic := begin(t, 4)
	Rebalance(t, 4, func() *Member { return join(t, topic).Member })
}

func TestCooperative(t *testing.T) {
	topic := begin(t, 4)
	cooperative := func(config *sarama.Config) {
		config.Consumer.Group.Rebalance.GroupStrategies = []sarama.BalanceStrategy{sarama.NewBalanceStrategyCooperativeSticky()}
	}
	Rebalance(t, 2, func() *Member { return join(t, topic, cooperative).Member })
}

func TestStaticMembers(t *testing.T) {
	topic := begin(t, 4)
	Restart(t, func(instance string) *Member {
		return join(t, topic, func(config *sarama.Config) { config.Consumer.Group.InstanceId = instance }).Member
	})
}

func TestAdmin(t *testing.T) {
	topic := begin(t, 1)
	admin := administer(t)
	produce(t, topic, Values(10, "value"), idempotent)
	OK(t, admin.CreatePartitions(topic, 3, nil, false))
	change := map[string]sarama.IncrementalAlterConfigsEntry{"retention.ms": {Value: new("3600000")}}
	OK(t, admin.IncrementalAlterConfig(sarama.TopicResource, topic, change, false))
	Eventually(t, "the changes", func() bool {
		topics, err := admin.ListTopics()
		retention := topics[topic].ConfigEntries["retention.ms"]
		return err == nil && topics[topic].NumPartitions == 3 && retention != nil && *retention == "3600000"
	})
	OK(t, admin.DeleteRecords(topic, map[int32]int64{0: 4}))
	start, err := connect(t).GetOffset(topic, 0, sarama.OffsetOldest)
	OK(t, err)
	Equal(t, start, 4)
	brokers, _, err := admin.DescribeCluster()
	OK(t, err)
	Equal(t, len(brokers), len(Brokers()))
	OK(t, admin.DeleteTopic(topic))
	Eventually(t, "the deletion", func() bool {
		topics, err := admin.ListTopics()
		_, exists := topics[topic]
		return err == nil && !exists
	})
}

func TestFollower(t *testing.T) {
	topic, values := begin(t, 1), Values(500, "value")
	produce(t, topic, values, idempotent)
	for broker := 1; broker <= len(Brokers()); broker++ {
		Eventually(t, fmt.Sprint("records from broker ", broker), func() bool {
			client := connect(t, func(config *sarama.Config) { config.RackID = fmt.Sprint("r", broker) })
			Equal(t, consume(t, client, topic, 0, 500), values)
			received, known := client.Config().MetricRegistry.Get(fmt.Sprint("incoming-byte-rate-for-broker-", broker)).(interface{ Count() int64 })
			return known && received.Count() > 50_000
		})
	}
}

func TestRefusals(t *testing.T) {
	Refused(t, "cleanup.policy", func() error {
		unknown := map[string]*string{"cleanup.policy": new("shred")}
		return administer(t).CreateTopic(Unique(), &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1, ConfigEntries: unknown}, false)
	})
}
