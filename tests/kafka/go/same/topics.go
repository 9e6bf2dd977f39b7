package main

// Requests for topics and their settings.

import (
	"crypto/md5"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type place struct {
	topic     string
	partition int32
}

type topic struct {
	// Each partition's end offset.
	ends []int64
	// Whether its records may have timestamps from the servers' clocks.
	hasClockTimes bool
}

// Values to try. None makes retention or compaction delete a record.
var settingValues = map[string][]string{
	"retention.ms":                    {"-1", "86400000", "-2", "soon"},
	"retention.bytes":                 {"-1", "1000000000", "1.5"},
	"max.message.bytes":               {"300", "1000", "100000", "10485760", "-1"},
	"message.timestamp.type":          {"CreateTime", "LogAppendTime", "Never"},
	"message.timestamp.before.max.ms": {"60000", "86400000", "-1"},
	"segment.ms":                      {"86400000", "0"},
	"cleanup.policy":                  {"delete", "compact", "compact,delete", "shred"},
	"min.cleanable.dirty.ratio":       {"0.1", "1.5"},
	"min.compaction.lag.ms":           {"0", "60000", "-1"},
	"max.compaction.lag.ms":           {"50000", "86400000", "0"},
	"delete.retention.ms":             {"86400000", "172800000", "-1"},
	"compression.type":                {"producer", "zip"},
	"compression.lz4.level":           {"1", "18"},
	"unclean.leader.election.enable":  {"true", "false", "maybe"},
	"segment.jitter.ms":               {"0", "10", "-1"},
	"no.such.setting":                 {"1"},
}

var comparedSettings = slices.Sorted(maps.Keys(settingValues))

func (e *episode) topicSteps() []func() {
	return []func(){e.createTopics, e.createTopics, e.deleteTopics, e.createPartitions, e.alterConfigs,
		e.incrementalAlterConfigs, e.describeConfigs, e.metadata, e.produce}
}

func (e *episode) prepare() {
	request := versioned(e, kmsg.NewPtrCreateTopicsRequest())
	for _, name := range []string{"a", "barrier"} {
		request.Topics = append(request.Topics, kmsg.CreateTopicsRequestTopic{Topic: e.name(name), NumPartitions: 1, ReplicationFactor: 1})
	}
	request.Topics[0].NumPartitions = 2
	e.both(request)
	e.settle()
	e.findCoordinator()
}

func (e *episode) cleanUp() {
	request := kmsg.NewPtrDeleteTopicsRequest()
	request.Version = 5
	request.TopicNames = append(slices.Sorted(maps.Keys(e.topics)), e.name("barrier"))
	for _, s := range e.sides {
		s.call(request)
		s.close()
	}
}

func (e *episode) topicName() string {
	name := e.name(pick(e, "a", "a", "a", "a", "a", "b", "b", "c"))
	if e.topics[name] == nil && e.chance(70) {
		name = e.name("a")
	}
	if e.topics[name] == nil {
		e.note("unknown topic")
	}
	return name
}

// topicNames returns one or two different names.
func (e *episode) topicNames() []string {
	names := []string{e.topicName()}
	if e.chance(25) {
		names = append(names, e.topicName())
	}
	return slices.Compact(names)
}

func (e *episode) place() place {
	name := e.topicName()
	if e.topics[name] == nil || e.unusual(4, "unknown partition") {
		return place{name, pick[int32](e, -1, 77)}
	}
	return place{name, pick(e, 0, e.Int32N(int32(len(e.topics[name].ends))))}
}

// places returns one or two different partitions of one topic.
func (e *episode) places() []place {
	first := e.place()
	if e.chance(25) {
		return []place{first, {first.topic, first.partition + 1}}
	}
	return []place{first}
}

func (e *episode) exists(at place) bool {
	t := e.topics[at.topic]
	return t != nil && at.partition >= 0 && int(at.partition) < len(t.ends)
}

func (e *episode) end(at place) int64 {
	if e.exists(at) {
		return e.topics[at.topic].ends[at.partition]
	}
	return 0
}

// settle waits until both servers act on every change of topics so far, and learns which topics exist.
// A server applies changes in order, so it is enough to see a later one.
func (e *episode) settle() {
	e.barriers++
	value := fmt.Sprint(1_000_000_000 + e.barriers)
	change := kmsg.NewPtrAlterConfigsRequest()
	change.Resources = []kmsg.AlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: e.name("barrier"),
		Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: "retention.ms", Value: &value}}}}
	read := kmsg.NewPtrDescribeConfigsRequest()
	read.Version = 1
	read.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic,
		ResourceName: e.name("barrier"), ConfigNames: []string{"retention.ms"}}}
	for _, s := range e.sides {
		waitUntil("a setting to be accepted", func() bool { return s.call(change).(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode == 0 })
		waitUntil("a setting to be shown", func() bool {
			configs := s.call(read).(*kmsg.DescribeConfigsResponse).Resources[0].Configs
			return len(configs) == 1 && *configs[0].Value == value
		})
		waitUntil("leaders", func() bool { return e.learnTopics(s) })
	}
}

// learnTopics returns false while a partition is not served yet.
func (e *episode) learnTopics(s *side) bool {
	request := kmsg.NewPtrMetadataRequest()
	request.Version = 12
	for _, name := range []string{"a", "b", "c"} {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: new(e.name(name))})
	}
	for _, found := range s.call(request).(*kmsg.MetadataResponse).Topics {
		name := *found.Topic
		if found.ErrorCode == kerr.UnknownTopicOrPartition.Code {
			delete(e.topics, name)
			continue
		}
		for _, partition := range found.Partitions {
			if partition.Leader < 0 || !s.serves(place{name, partition.Partition}) {
				return false
			}
			s.epochs[place{name, partition.Partition}] = partition.LeaderEpoch
		}
		if found.ErrorCode != 0 {
			return false
		}
		s.ids[name] = found.TopicID
		if e.topics[name] == nil {
			e.topics[name] = &topic{}
		}
		for t := e.topics[name]; len(t.ends) < len(found.Partitions); {
			t.ends = append(t.ends, 0)
		}
	}
	return true
}

// id returns the last id of a topic, which may be deleted, or else one that no topic has.
func (s *side) id(name string) [16]byte {
	if _, known := s.ids[name]; !known {
		s.ids[name] = md5.Sum([]byte(name))
	}
	return s.ids[name]
}

func (s *side) serves(at place) bool {
	request := kmsg.NewPtrListOffsetsRequest()
	request.Version = 1
	request.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: at.topic,
		Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: at.partition, Timestamp: -1}}}}
	return s.call(request).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].ErrorCode == 0
}

func (e *episode) setting() (string, *string) {
	name := pick(e, comparedSettings...)
	if e.unusual(3, "null value") {
		return name, nil
	}
	return name, new(pick(e, settingValues[name]...))
}

func (e *episode) createTopics() {
	request := versioned(e, kmsg.NewPtrCreateTopicsRequest())
	request.ValidateOnly = e.unusual(10, "validate only")
	wanted := kmsg.CreateTopicsRequestTopic{Topic: e.name(pick(e, "a", "b", "c")), NumPartitions: pick[int32](e, -1, 1, 2, 3),
		ReplicationFactor: pick[int16](e, -1, 1)}
	switch {
	case e.unusual(8, "bad name"):
		wanted.Topic = pick(e, "", ".", "..", "a b", "é", strings.Repeat("x", 250))
	case e.unusual(8, "bad partition count"):
		wanted.NumPartitions = pick[int32](e, 0, -2)
	case e.unusual(8, "bad replication factor"):
		wanted.ReplicationFactor = pick[int16](e, 0, -2, 2)
	case e.unusual(20, "assignment"):
		if !e.unusual(15, "assignment and counts") {
			wanted.NumPartitions, wanted.ReplicationFactor = -1, -1
		}
		wanted.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Partition: pick[int32](e, 0, 0, 0, 1), Replicas: e.replicas()}}
	case e.chance(50):
		name, value := e.setting()
		wanted.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: name, Value: value}}
	}
	request.Topics = append(request.Topics, wanted)
	if e.unusual(4, "named twice") {
		request.Topics = append(request.Topics, wanted)
	}
	e.both(request)
	e.settle()
}

func (e *episode) replicas() []int32 {
	return pick(e, []int32{1}, []int32{1}, []int32{1}, []int32{}, []int32{1, 1}, []int32{9})
}

func (e *episode) deleteTopics() {
	request := versioned(e, kmsg.NewPtrDeleteTopicsRequest())
	request.TopicNames = []string{e.name(pick(e, "a", "b", "b", "c", "c"))}
	if e.unusual(8, "named twice") {
		request.TopicNames = append(request.TopicNames, request.TopicNames[0])
	}
	for _, name := range request.TopicNames {
		request.Topics = append(request.Topics, kmsg.DeleteTopicsRequestTopic{Topic: &name})
	}
	e.both(request)
	e.settle()
	e.awaitCoordinator()
	for _, p := range e.producers {
		maps.DeleteFunc(p.accepted, func(at place, _ []*batch) bool { return !e.exists(at) })
	}
}

func (e *episode) createPartitions() {
	request := versioned(e, kmsg.NewPtrCreatePartitionsRequest())
	request.ValidateOnly = e.unusual(10, "validate only")
	wanted := kmsg.CreatePartitionsRequestTopic{Topic: e.topicName(), Count: e.Int32N(7) - 1}
	if e.unusual(30, "assignment") {
		for range 1 + e.IntN(2) {
			wanted.Assignment = append(wanted.Assignment, kmsg.CreatePartitionsRequestTopicAssignment{Replicas: e.replicas()})
		}
	}
	request.Topics = append(request.Topics, wanted)
	if e.unusual(4, "named twice") {
		request.Topics = append(request.Topics, wanted)
	}
	e.both(request)
	e.settle()
}

func (e *episode) alterConfigs() {
	request := versioned(e, kmsg.NewPtrAlterConfigsRequest())
	request.ValidateOnly = e.unusual(10, "validate only")
	resource := kmsg.AlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: e.topicName()}
	for range e.IntN(3) {
		name, value := e.setting()
		resource.Configs = append(resource.Configs, kmsg.AlterConfigsRequestResourceConfig{Name: name, Value: value})
	}
	request.Resources = append(request.Resources, resource)
	e.both(request)
	e.settle()
}

func (e *episode) incrementalAlterConfigs() {
	request := versioned(e, kmsg.NewPtrIncrementalAlterConfigsRequest())
	request.ValidateOnly = e.unusual(10, "validate only")
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: e.topicName()}
	for range 1 + e.IntN(2) {
		name, value := e.setting()
		operation := pick[kmsg.IncrementalAlterConfigOp](e, 0, 0, 0, 0, 0, 1, 1, 2, 3)
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: operation, Value: value})
	}
	request.Resources = append(request.Resources, resource)
	e.both(request)
	e.settle()
}

func (e *episode) describeConfigs() {
	request := versioned(e, kmsg.NewPtrDescribeConfigsRequest())
	for _, name := range e.topicNames() {
		resource := kmsg.DescribeConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: name}
		if e.chance(30) {
			resource.ConfigNames = []string{pick(e, comparedSettings...)}
		}
		request.Resources = append(request.Resources, resource)
	}
	e.both(request)
}

func (e *episode) metadata() {
	request := versioned(e, kmsg.NewPtrMetadataRequest())
	request.AllowAutoTopicCreation = e.chance(50)
	names := e.topicNames()
	if e.unusual(10, "bad name") {
		names = append(names, "a b")
	}
	for _, name := range names {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	e.both(request)
}
