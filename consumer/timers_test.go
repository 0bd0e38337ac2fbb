package consumer_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
)

func TestConsumerWithoutANodeFiresTimers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendEvents(outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: "", NotBefore: time.Now().Add(time.Minute)})
		f.run(nil, withPoll(recordingOptions("stock"), time.Second))

		time.Sleep(59 * time.Second)
		require.Zero(t, f.count("effects"))
		time.Sleep(3 * time.Second)
		require.Equal(t, 1, f.count("effects"))
	})
}
