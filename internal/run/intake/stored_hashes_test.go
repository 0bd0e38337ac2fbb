package intake

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"outlog/outbox"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	const uuid = "0190F3A2-7B4C-4D5E-8F60-123456789ABC"
	createdAt := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	source := &sourceRecord{label: "app.db"}
	tenant := &sourceRecord{label: "acme.db"}
	tenant.tenant = "acme"
	row := func(key string) *Row {
		event := outbox.Event{AggregateType: "order", AggregateID: "17", Type: "Placed", Payload: []byte("{}")}
		return &Row{Number: 7, Key: key, KeyText: key, CreatedAt: createdAt, IDTime: createdAt, Event: event}
	}

	assert.Equal(t, "row-fa439d283b719ff748796941ab40d638", legacyKeys(row(""))[0])
	assert.Equal(t, "row-a73ecf084d3ea37763d35727dd1cac1f", legacyKeys(row(""))[1])
	assert.Equal(t, int64(-3991169671760037329), row("").Ref().contentHash)

	assert.Equal(t, int64(7157006060376380911), row("").Ref().keyHash)
	assert.Equal(t, int64(111111565911129407), source.identify(row(""), 1).key)
	assert.Equal(t, "01KDYAK348216A3VW460MD08D2", source.eventIDFromContent(row("")).String())

	assert.Equal(t, int64(8384148407322578075), row("42").Ref().keyHash)
	assert.Equal(t, int64(-5729446518223184485), source.identify(row("42"), 1).key)
	assert.Equal(t, "0000000000RTX58WQ6C0T80GN9", source.eventIDFromContent(row("42")).String())

	assert.Equal(t, int64(1131832233932424008), row(uuid).Ref().keyHash)
	assert.Equal(t, int64(-6420739569534621206), source.identify(row(uuid), 1).key)
	assert.Equal(t, "0000000000Z7NP7FRXXRC2SBRC", source.eventIDFromContent(row(uuid)).String())

	assert.Equal(t, "0000000000X695RBQ4SBV74VK8", tenant.eventIDFromContent(row(uuid)).String())

	recurrence := row("42")
	recurrence.isRecurrence = true
	assert.Equal(t, int64(-1102433428929013565), source.identify(recurrence, 1).content)
	assert.Equal(t, "01KDYAK348ZRZ4EP1BG0EAJ197", source.eventIDFromContent(recurrence).String())
}
