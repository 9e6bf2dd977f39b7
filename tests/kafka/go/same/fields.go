package main

// A response as a flat list of the fields that are compared.

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Values by path, such as Topics[a].Partitions[0].ErrorCode.
type fields map[string]string

var (
	// Texts for people, hints, and what each server chooses itself.
	notCompared = []string{"Version", "UnknownTags", "ThrottleMillis", "ErrorMessage", "Documentation", "TopicID", "ClusterID",
		"Brokers", "ControllerID", "ClientHost", "SessionID", "CurrentLeader", "ConfigSynonyms", "Port"}
	// A topic, or else the first of these that a struct has, identifies it in a list. The order of a list is not compared.
	identifying = []string{"Partition", "Group", "ResourceName", "Name", "MemberID", "Key", "TransactionalID"}
	began       = time.Now()
)

const noError = "NONE"

func isErrorCode(path string) bool { return strings.HasSuffix(path, "ErrorCode") }

// without leaves out the fields that are equal in `other`.
func (f fields) without(other fields) fields {
	rest := maps.Clone(f)
	maps.DeleteFunc(rest, func(path, value string) bool { return other[path] == value })
	return rest
}

type flattener struct {
	episode *episode
	side    *side
	key     kmsg.Key
	fields  fields
	// Of the fetched partition.
	aborts []kmsg.FetchResponseTopicPartitionAbortedTransaction
}

func (e *episode) flatten(s *side, response kmsg.Response) fields {
	if response == nil {
		return fields{"ErrorCode": "connection closed"}
	}
	f := flattener{e, s, kmsg.Key(response.Key()), fields{}, nil}
	f.addStruct("", reflect.ValueOf(response).Elem(), place{})
	return f.fields
}

// addStruct adds only the error code of a struct that has an error.
func (f *flattener) addStruct(prefix string, value reflect.Value, at place) {
	if code := value.FieldByName("ErrorCode"); code.IsValid() && code.Int() != 0 {
		f.fields[prefix+"ErrorCode"] = kerr.TypedErrorForCode(int16(code.Int())).Message
		return
	}
	if value.FieldByName("Topic").IsValid() {
		at.topic = f.topicName(value)
	}
	if index := value.FieldByName("Partition"); index.IsValid() {
		at.partition = int32(index.Int())
	}
	for index := range value.NumField() {
		name, field := value.Type().Field(index).Name, value.Field(index)
		switch {
		case slices.Contains(notCompared, name):
		case name == "AbortedTransactions":
			// Only Kafka lists any, so each batch's fate is compared.
			f.aborts = field.Interface().([]kmsg.FetchResponseTopicPartitionAbortedTransaction)
		case name == "Partitions" && at.topic == "__consumer_offsets":
			// Each server has a hash of its own.
		case name == "Partitions" && f.key == kmsg.DescribeTransactions:
			f.fields[prefix+name] = fmt.Sprint(slices.Sorted(slices.Values(field.Interface().([]int32))))
		case name == "RecordBatches":
			f.addBatches(prefix, field.Bytes(), at)
		case field.Kind() == reflect.Struct:
			f.addStruct(prefix+name+".", field, at)
		case field.Kind() == reflect.Slice && field.Type().Elem().Kind() == reflect.Struct:
			f.addList(prefix+name, field, at)
		default:
			f.fields[prefix+name] = f.scalar(name, field, at)
		}
	}
}

// topicName returns the name of a struct's topic, of which later versions have only the id.
func (f *flattener) topicName(item reflect.Value) string {
	name, id := text(item.FieldByName("Topic")), item.FieldByName("TopicID")
	for known, itsID := range f.side.ids {
		if name == "" && id.IsValid() && id.Interface() == itsID {
			return known
		}
	}
	return name
}

func (f *flattener) addList(path string, list reflect.Value, at place) {
	seen := map[string]int{}
	for index := range list.Len() {
		item, key := list.Index(index), ""
		if item.FieldByName("Topic").IsValid() {
			key = f.topicName(item)
		}
		for _, name := range identifying {
			if field := item.FieldByName(name); field.IsValid() && key == "" {
				key = f.scalar(name, field, at)
			}
		}
		isOtherSetting := strings.HasSuffix(path, "Configs") && !slices.Contains(comparedSettings, key) && defaultValues[key] == nil
		isOtherGroup := f.key == kmsg.ListGroups && key != f.episode.group.name
		if isOtherSetting || isOtherGroup {
			continue
		}
		if seen[key]++; seen[key] > 1 {
			key += fmt.Sprint("#", seen[key])
		}
		f.addStruct(path+"["+key+"].", item, at)
	}
}

func (f *flattener) scalar(name string, field reflect.Value, at place) string {
	switch {
	case name == "ErrorCode":
		return noError
	case name == "MemberID" || name == "LeaderID":
		return f.side.memberName(field.String())
	case name == "ProducerID":
		return f.side.producerName(field.Int())
	case name == "LeaderEpoch" && f.key != kmsg.OffsetFetch:
		return f.side.epochName(int32(field.Int()), at)
	case name == "Timestamp" || name == "StartTimestamp" || name == "LogAppendTime":
		return timeName(field.Int())
	}
	return text(field)
}

func text(field reflect.Value) string {
	switch {
	case field.Kind() == reflect.Pointer && field.IsNil():
		return "null"
	case field.Kind() == reflect.Slice && field.Type().Elem().Kind() == reflect.Uint8:
		return fmt.Sprintf("%q", field.Bytes())
	}
	return fmt.Sprint(reflect.Indirect(field).Interface())
}

func (s *side) memberName(id string) string {
	for name, known := range s.members {
		if known == id {
			return name
		}
	}
	if id == "" || id == unknownMember {
		return id
	}
	return "new member"
}

func (s *side) producerName(id int64) string {
	for name, known := range s.producers {
		if known == id {
			return name
		}
	}
	return fmt.Sprint(id)
}

// Kafka's first leader epoch is 0, and polyraft's is a Raft term.
func (s *side) epochName(epoch int32, at place) string {
	if current, known := s.epochs[at]; known && epoch == current {
		return "current"
	}
	return fmt.Sprint(epoch)
}

// timeName hides a reading of the server's clock.
func timeName(ms int64) string {
	switch {
	case ms < 0:
		return fmt.Sprint(ms)
	case ms >= began.UnixMilli() && ms <= time.Now().UnixMilli():
		return "now"
	}
	return fmt.Sprintf("T%+d", ms-firstTimestamp)
}

var clutter = regexp.MustCompile(`,?"UnknownTags":\{}|"\w+ID":\[(0,){15}0],?|"Records":"[^"]*"|"`)

func describe(request kmsg.Request) string {
	encoded, _ := json.Marshal(request)
	return fmt.Sprintf("%s %.700s", kmsg.NameForKey(request.Key()), clutter.ReplaceAll(encoded, nil))
}
