package program

import (
	"cmp"
	"fmt"

	"outlog/internal/engine/parked"
	"outlog/internal/engine/pruning"
	"outlog/internal/health"
)

// Words has the texts that differ between the targets of `outlog run` and the consumers of a Go
// program.
type Words struct {
	Stored         string // The word for an event that has entered the log.
	Finished       string // The word for an event that a consumer has handled successfully.
	Relay          string // The label of the stream's relay in tables.
	UnroutedPrefix string // The text before a list of event types that no consumer receives.
	UnroutedAdvice string

	// DescribeHolder describes a consumer whose cursor keeps events from being pruned.
	DescribeHolder func(pruning.Holder) string
	// DescribeReason formats a health reason together with its component.
	DescribeReason func(health.Reason) string

	terms map[string]string
}

// Term translates one of the engine's terms for people, for example "consumer" to "target".
// Machine-readable output keeps the engine's terms.
func (w Words) Term(name string) string { return cmp.Or(w.terms[name], name) }

var targetTerms = map[string]string{
	"consumer":                 "target",
	"redriven":                 "retried",
	health.SymptomNoProgress:   "A target does not move",
	health.SymptomTypeUnrouted: "No target takes an event type",
}

var targetWords = Words{
	terms:          targetTerms,
	Stored:         "imported",
	Finished:       "delivered",
	Relay:          "(NATS stream)",
	UnroutedPrefix: "no target receives events of type",
	UnroutedAdvice: "compare the spelling in your application with the targets' types; " +
		"ignore this if you do not want them delivered",
	DescribeHolder: func(h pruning.Holder) string {
		return fmt.Sprintf("%s has not received the events after position %d", h.Name, h.Position)
	},
	DescribeReason: func(r health.Reason) string {
		if r.Component == "consumers" {
			r.Component = "targets"
		}
		return health.ShortenConsumerPrefix(r.Component, r.String())
	},
}

var consumerWords = Words{
	Stored:         "committed",
	Finished:       "applied",
	Relay:          parked.Relay,
	UnroutedPrefix: "no consumer has a route for",
	UnroutedAdvice: "compare the spelling where events are appended and handled; " +
		"ignore this if only other readers of the stream want them",
	DescribeHolder: pruning.Holder.String,
	DescribeReason: health.Reason.String,
}
