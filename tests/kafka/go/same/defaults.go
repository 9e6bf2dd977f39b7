package main

// Requests for the cluster's defaults. They concern every topic, so their episodes run alone.

import (
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Values to try, by a broker's name of the setting.
var defaultValues = map[string][]string{
	"log.retention.ms":                    {"-1", "86400000", "soon"},
	"log.retention.bytes":                 {"-1", "1000000000", "1.5"},
	"log.roll.ms":                         {"86400000"},
	"message.max.bytes":                   {"1000", "100000", "10485760", "-1"},
	"log.message.timestamp.type":          {"CreateTime", "LogAppendTime", "Never"},
	"log.message.timestamp.before.max.ms": {"60000", "86400000", "-1"},
	"compression.type":                    {"producer", "zip"},
	"unclean.leader.election.enable":      {"true", "false", "maybe"},
	"num.partitions":                      {"1", "3", "0"},
	"default.replication.factor":          {"1", "many"},
}

var comparedDefaults = slices.Sorted(maps.Keys(defaultValues))

// Of the episodes, every one with a seed that this divides is about defaults.
const defaultsEvery = 5

func (e *episode) defaultsSteps() []func() {
	return []func(){e.alterDefaults, e.alterDefaults, e.replaceDefaults, e.describeDefaults, e.describeConfigs,
		e.incrementalAlterConfigs, e.createTopics, e.deleteTopics, e.metadata, e.produce, e.produce}
}

func (e *episode) clusterDefault() (string, *string) {
	name := pick(e, comparedDefaults...)
	if name == "num.partitions" || name == "default.replication.factor" {
		e.note("numbers of new topics")
	}
	return name, new(pick(e, defaultValues[name]...))
}

func (e *episode) alterDefaults() {
	request := versioned(e, kmsg.NewPtrIncrementalAlterConfigsRequest())
	request.ValidateOnly = e.unusual(10, "validate only")
	name, value := e.clusterDefault()
	operation := pick[kmsg.IncrementalAlterConfigOp](e, 0, 0, 0, 1)
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeBroker,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Op: operation, Value: value}}}}
	e.both(request)
	e.settle()
}

func (e *episode) replaceDefaults() {
	request := versioned(e, kmsg.NewPtrAlterConfigsRequest())
	name, value := e.clusterDefault()
	e.both(request, func(s *side) {
		configs := []kmsg.AlterConfigsRequestResourceConfig{{Name: name, Value: value}}
		if s == e.sides[0] {
			// Kafka sets this default by itself, and refuses its removal.
			configs = append(configs, kmsg.AlterConfigsRequestResourceConfig{Name: "min.insync.replicas", Value: new("1")})
		}
		request.Resources = []kmsg.AlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeBroker, Configs: configs}}
	})
	e.settle()
}

func (e *episode) describeDefaults() {
	request := versioned(e, kmsg.NewPtrDescribeConfigsRequest())
	request.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeBroker}}
	e.both(request)
}

// unsetDefaults leaves both servers as the next episode expects them.
func (e *episode) unsetDefaults() {
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeBroker}
	for _, name := range comparedDefaults {
		resource.Configs = append(resource.Configs,
			kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: kmsg.IncrementalAlterConfigOpDelete})
	}
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{resource}
	e.both(request)
}
