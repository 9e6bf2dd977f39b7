package main

// The differences from Kafka that are intended. Every other one is a fault.

import (
	"fmt"
	"slices"
	"strings"
)

// An empty column matches anything.
var intended = []struct{ api, note, kafka, polyraft, reason string }{}

type difference struct {
	api   string
	notes []string
	field string
	// The field's values.
	kafka, polyraft string
}

func (d difference) isIntended() bool {
	matches := func(column, value string) bool { return column == "" || column == value }
	for _, row := range intended {
		hasNote := row.note == "" || slices.Contains(d.notes, row.note)
		if hasNote && matches(row.api, d.api) && matches(row.kafka, d.kafka) && matches(row.polyraft, d.polyraft) {
			return true
		}
	}
	return false
}

// kind is equal for differences that probably have one cause.
func (d difference) kind() string {
	if strings.HasSuffix(d.field, "ErrorCode") {
		return fmt.Sprintf("%s %s: Kafka %s, polyraft %s", d.api, d.field, d.kafka, d.polyraft)
	}
	return d.api + " " + d.field
}
