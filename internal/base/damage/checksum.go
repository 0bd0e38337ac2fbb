// Package damage has what all layers share about a damaged (corrupt) log: the checksum of an event,
// and the marker file that records suspected damage.
package damage

import (
	"database/sql/driver"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"unsafe"
)

// EventColumns lists the columns of an event in the outbox table. The functions in this file take
// an event's values in this order, followed by the value of the checksum column.
const EventColumns = `position, event_id, aggregate_type, aggregate_id, aggregate_version, previous_position,
	type, schema_version, content_type, payload, headers, created_at`

// TimerColumns are the EventColumns of a row of outlog_timers, which has no position and no version.
const TimerColumns = `0 AS position, event_id, aggregate_type, aggregate_id, 0 AS aggregate_version, 0 AS previous_position,
	type, schema_version, content_type, payload, headers, created_at`

// Indexes into an event's values.
const (
	positionIndex         = 0
	previousPositionIndex = 5
	payloadIndex          = 9
	headersIndex          = 10
	checksumIndex         = 12
)

// ScanEvent scans EventColumns and the checksum from a row. Further columns are scanned into extra.
func ScanEvent(row interface{ Scan(...any) error }, extra ...any) ([]driver.Value, error) {
	values := make([]driver.Value, checksumIndex+1)
	dest := make([]any, len(values), len(values)+len(extra))
	for i := range values {
		dest[i] = (*any)(&values[i])
	}
	return values, row.Scan(append(dest, extra...)...)
}

// Checksum returns the CRC-32C of an event. It covers the bytes of all texts and BLOBs, followed by
// one number for each column: the value of an integer, or the length of a text or BLOB.
//
// It leaves out position, which is unknown before the insert, and previous_position, which a mirror
// changes. Checksums are stored, so the algorithm must never change.
func Checksum(values []driver.Value) int64 {
	table := crc32.MakeTable(crc32.Castagnoli) // Package crc32 caches this table.
	numbers := make([]byte, 0, 8*checksumIndex)
	var sum uint32

	for i, value := range values[:checksumIndex] {
		if i == positionIndex || i == previousPositionIndex {
			continue
		}

		var text []byte
		var number int64
		switch value := value.(type) {
		case int64:
			number = value
		case string:
			text = unsafe.Slice(unsafe.StringData(value), len(value)) // The bytes are only read.
		case []byte:
			text = value
		}

		sum = crc32.Update(sum, table, text)
		numbers = binary.BigEndian.AppendUint64(numbers, uint64(number+int64(len(text))))
	}

	// A signed 32-bit value takes only four bytes in SQLite.
	return int64(int32(crc32.Update(sum, table, numbers)))
}

// IsIntact reports whether an event matches its checksum, or has none.
func IsIntact(values []driver.Value) bool {
	if values[checksumIndex] == nil {
		return true
	}
	return values[checksumIndex] == Checksum(values) && hasExpectedTypes(values)
}

// hasExpectedTypes reports whether the payload is not TEXT, and no other column is a BLOB. A single
// flipped bit turns one type into the other, and the checksum does not cover types.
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

// CorruptHeaders replaces the headers of an event that does not match its checksum. It is invalid
// JSON, so even code that does not check for it rejects the event.
const CorruptHeaders = "changed on the disk"

// StripIfCorrupt removes the payload of a corrupt event, and sets its headers to CorruptHeaders.
func StripIfCorrupt(values []driver.Value) {
	if !IsIntact(values) {
		values[payloadIndex] = nil
		values[headersIndex] = CorruptHeaders
	}
}

// ErrCorruptEvent reports that an event does not match its checksum, and so cannot be sent.
var ErrCorruptEvent = errors.New("the event has changed on the disk, and cannot be restored; " +
	"if it has an intact row, `outlog recover` sends that, and a discard deletes it")
