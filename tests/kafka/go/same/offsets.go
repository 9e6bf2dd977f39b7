package main

// Requests for a group's committed offsets.

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func (e *episode) commit() {
	who, generation := e.identity()
	if e.unusual(25, "outside the group") {
		who, generation = member{}, -1
	}
	request := versioned(e, kmsg.NewPtrOffsetCommitRequest())
	request.Group, request.Generation, request.InstanceID = e.group.name, generation, who.instance
	places := e.places()
	request.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: places[0].topic}}
	for _, at := range places {
		offset := kmsg.OffsetCommitRequestTopicPartition{Partition: at.partition, Offset: e.Int64N(100) - 2,
			LeaderEpoch: pick[int32](e, -1, 0, 3), Metadata: pick(e, nil, new(""), new("note"))}
		// A refused first commit leaves Kafka with a group that some requests see and others do not.
		if e.group.state != dead && e.unusual(6, "long metadata") {
			offset.Metadata = new(strings.Repeat("m", pick(e, 4096, 4097)))
		}
		request.Topics[0].Partitions = append(request.Topics[0].Partitions, offset)
	}
	e.both(request, func(s *side) {
		request.MemberID, request.Topics[0].TopicID = s.memberID(who.name), s.id(places[0].topic)
	})
	e.observe()
}

func (e *episode) fetchOffsets() {
	request := versioned(e, kmsg.NewPtrOffsetFetchRequest())
	request.Group, request.RequireStable = e.group.name, e.chance(50)
	if request.Version < 2 || !e.unusual(40, "all topics") {
		for _, name := range e.topicNames() {
			request.Topics = append(request.Topics, kmsg.OffsetFetchRequestTopic{Topic: name, Partitions: []int32{0, 1, 77}})
		}
	}
	e.both(request, func(s *side) {
		asked := kmsg.OffsetFetchRequestGroup{Group: e.group.name, MemberEpoch: -1}
		for _, it := range request.Topics {
			asked.Topics = append(asked.Topics, kmsg.OffsetFetchRequestGroupTopic{Topic: it.Topic, TopicID: s.id(it.Topic), Partitions: it.Partitions})
		}
		request.Groups = []kmsg.OffsetFetchRequestGroup{asked, {Group: e.name("no-group"), MemberEpoch: -1, Topics: asked.Topics}}
	})
}

func (e *episode) deleteOffsets() {
	e.note("group is " + e.group.state)
	request := versioned(e, kmsg.NewPtrOffsetDeleteRequest())
	at := e.place()
	request.Group = e.group.name
	request.Topics = []kmsg.OffsetDeleteRequestTopic{{Topic: at.topic,
		Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: at.partition}}}}
	e.both(request)
}
