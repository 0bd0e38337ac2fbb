package program

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/upkeep/health"
	"outlog/outbox"
)

func TestSay(t *testing.T) {
	for engine, want := range map[string]string{
		health.Still:   "A target does not move",
		health.Untaken: "No target takes an event type",
		health.Component("consumer") + ": no worker asks":     "target consumer: no worker asks",
		outbox.Holder{Kind: "consumer", Name: "crm"}.String(): "target crm has not read past position 0",
		outbox.Holder{Kind: "parked", Name: "crm"}.String():   "the event at position 1 is not yet delivered to crm",
		"consumer has 1 dead event":                           "consumer has 1 dead event",
	} {
		require.Equal(t, want, Run().Words.Say(engine))
		require.Equal(t, engine, Embedding().Words.Say(engine))
	}
}
