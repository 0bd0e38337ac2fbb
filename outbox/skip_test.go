package outbox_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/damage"
	"outlog/internal/base/typepattern"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

const skippedPayloadBytes = 50_000

// appendRareAmongLarge appends 400 events. Every 100th is a refund, and the others are large orders.
func appendRareAmongLarge(t *testing.T, f *logFixture) (refunds []int64) {
	var events []outbox.Event
	for position := int64(1); position <= 400; position++ {
		event := outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: strings.Repeat("x", skippedPayloadBytes)}
		if position%100 == 50 {
			event = outbox.Event{AggregateType: "refund", AggregateID: "1", Type: "Refunded", Data: 1}
			refunds = append(refunds, position)
		}
		events = append(events, event)
	}
	f.append(t, events...)
	return refunds
}

// followRefunds reads the log as a consumer of refunds does, and returns the positions that it must look at.
func followRefunds(t *testing.T, f *logFixture) (positions []int64) {
	skipper := typepattern.Skipper{Wants: func(name string) bool { return name == "Refunded" }}
	for after := int64(0); after < f.head(t); {
		page, _, err := f.log.Engine().FollowWanted(t.Context(), after, outbox.Page{Rows: 64, Bytes: 1 << 20}, &skipper)
		require.NoError(t, err)

		for _, record := range page {
			if record.Type == "Refunded" || record.RawHeaders == damage.CorruptHeaders {
				positions = append(positions, record.Position)
			}
		}
		after = page[len(page)-1].Position
	}
	return positions
}

func TestRareTypeSkipsOtherPayloads(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	refunds := appendRareAmongLarge(t, f)
	readWith := func(filter outbox.Filter) (positions []int64) {
		reader := f.log.NewReader(0, filter)
		for reader.Position() < f.head(t) {
			found, _, err := reader.Next(t.Context())
			require.NoError(t, err)
			positions = append(positions, positionsOf(found)...)
		}
		return positions
	}

	for name, read := range map[string]func() []int64{
		"a reader of a type":            func() []int64 { return readWith(outbox.Filter{Type: "Ref*"}) },
		"a reader of an aggregate type": func() []int64 { return readWith(outbox.Filter{Aggregate: outbox.Aggregate{Type: "refund"}}) },
		"a consumer":                    func() []int64 { return followRefunds(t, f) },
	} {
		t.Run(name, func(t *testing.T) {
			bytes := testkit.BytesRead(t, func() { require.Equal(t, refunds, read()) })

			require.Less(t, bytes, 400*skippedPayloadBytes/3)
		})
	}
}

func TestSkippingDoesNotHideADamagedType(t *testing.T) {
	f := newUnverifiedFixture(t)
	defer f.db.Close()
	refunds := appendRareAmongLarge(t, f)

	f.exec(t, `DROP TRIGGER outbox_no_update`)
	f.exec(t, `UPDATE outbox SET type = 'Refundex' WHERE type = 'Refunded'`)

	require.Equal(t, refunds, followRefunds(t, f))
}
