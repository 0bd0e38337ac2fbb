// Package damage has what all layers share about a damaged log: the checksum of an event, and the
// note that a log may be damaged.
package damage

import (
	"context"
	"database/sql/driver"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"unsafe"
)

// EventColumns are the columns of an event in the table outbox. The functions of this file take
// their values in this order, followed by the column checksum.
const EventColumns = `position, event_id, aggregate_type, aggregate_id, aggregate_version, previous_position,
	type, schema_version, content_type, payload, headers, created_at`

// Indexes of those values.
const (
	positionIndex         = 0
	previousPositionIndex = 5
	payloadIndex          = 9
	headersIndex          = 10
	checksumIndex         = 12
)

// ScanEvent scans those values from a row, and its further columns into more.
func ScanEvent(row interface{ Scan(...any) error }, extra ...any) ([]driver.Value, error) {
	values := make([]driver.Value, checksumIndex+1)
	dest := make([]any, len(values), len(values)+len(extra))
	for i := range values {
		dest[i] = (*any)(&values[i])
	}
	return values, row.Scan(append(dest, extra...)...)
}

// Checksum returns the CRC-32C of an event's values. It leaves out the two positions, because the first is
// unknown before the insert, and a mirror changes the other. The result is stored, so it must never change.
func Checksum(values []driver.Value) int64 {
	table := crc32.MakeTable(crc32.Castagnoli) // the library makes it once
	numbers := make([]byte, 0, 8*checksumIndex)
	var sum uint32
	for i, value := range values[:checksumIndex] {
		if i == positionIndex || i == previousPositionIndex {
			continue
		}
		var text []byte
		var number int64 // of a text, its length
		switch value := value.(type) {
		case int64:
			number = value
		case string:
			text = unsafe.Slice(unsafe.StringData(value), len(value)) // it is only read
		case []byte:
			text = value
		}
		sum = crc32.Update(sum, table, text)
		numbers = binary.BigEndian.AppendUint64(numbers, uint64(number+int64(len(text))))
	}
	return int64(int32(crc32.Update(sum, table, numbers))) // SQLite stores that in four bytes
}

// IsIntact reports whether an event matches its checksum, or has none.
func IsIntact(values []driver.Value) bool {
	return values[checksumIndex] == nil || (values[checksumIndex] == Checksum(values) && hasExpectedTypes(values))
}

// hasExpectedTypes reports whether only the payload is a BLOB. One bit of a record tells that from TEXT, and the
// checksum does not cover it.
func hasExpectedTypes(values []driver.Value) bool {
	for i, value := range values[:checksumIndex] {
		_, isText := value.(string)
		_, isBlob := value.([]byte)
		if (isText && i == payloadIndex) || (isBlob && i != payloadIndex) {
			return false
		}
	}
	return true
}

// Changed replaces the headers of an event that does not match its checksum. It is not JSON, so code that
// does not look for it refuses the event too.
const Changed = "changed on the disk"

// Withhold removes the payload of an event that is not intact, and sets its headers to Changed.
func Withhold(values []driver.Value) {
	if !IsIntact(values) {
		values[payloadIndex] = nil
		values[headersIndex] = Changed
	}
}

// ErrChanged is why such an event is not sent.
var ErrChanged = errors.New("the event has changed on the disk, and cannot be restored; if it has an intact row, `outlog recover` sends that, and a discard deletes it")

type repairKey struct{}

// WithRepair returns a context in which readers of the log call repair for a changed event. repair
// restores the event in the log. It returns ErrChanged if that is impossible, and another error if
// the reader should try again later.
func WithRepair(ctx context.Context, repair func(ctx context.Context, position int64) error) context.Context {
	return context.WithValue(ctx, repairKey{}, repair)
}

// Repair calls the function of WithRepair, or returns ErrChanged. The caller must not be in a write transaction.
func Repair(ctx context.Context, position int64) error {
	repair, ok := ctx.Value(repairKey{}).(func(context.Context, int64) error)
	if !ok {
		return ErrChanged
	}
	return repair(ctx, position)
}
