package consumer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
)

// TestEndOfAnEffectDoesNotForgetTheNext: between storing a result that makes its
// event due at once and the end of its goroutine, the event may have been started
// again. It must stay known, or it would be taken for idle and started a second
// time.
func TestEndOfAnEffectDoesNotForgetTheNext(t *testing.T) {
	first := &effect{item: item{Record: &outbox.Record{EventID: "e"}}}
	again := &effect{item: item{Record: &outbox.Record{EventID: "e"}}}
	x := &effects{c: &Consumer{nudged: make(chan struct{}, 1)}, pending: map[*effect]bool{first: true, again: true}}
	x.end(first)
	require.True(t, x.pending[again])
	x.end(again)
	require.Empty(t, x.pending)
}
