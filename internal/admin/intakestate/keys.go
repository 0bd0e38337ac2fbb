package intakestate

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/oklog/ulid/v2"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// This file finds events by the application's own event_id, the key. Its hashes are stored, so they never change.

// maxEventIDs bounds the result of EventIDs.
const maxEventIDs = 100

// EventIDs translates an application's own event_id, key, to the ids of up to 100 events in the
// log. There are several if rows have reused the key. It returns none for a log without an intake.
func EventIDs(ctx context.Context, db *store.Engine, key string) ([]string, error) {
	reader := db.Reader()
	hasTable, err := parked.HasTable(ctx, reader, "intake_imported")
	if err != nil {
		return nil, err
	}
	if !hasTable || key == "" {
		return nil, nil
	}

	// Early releases stored only event ids, in intake_known. Such an id has six bytes of time, and
	// the rest is derived from the key.
	const query = `
		SELECT event_id FROM intake_imported WHERE key = ?1 AND event_id IS NOT NULL
		UNION
		SELECT event_id FROM intake_known WHERE substr(event_id, 7) = ?2
		LIMIT ?3`
	canonical, _ := CanonicalKey(key)
	legacySuffix := EventIDFromKey(key, time.Time{}).Entropy()
	scan := func(rows *sql.Rows, id *string) error { return rows.Scan(ULIDScanner{id}) }
	ids, err := store.All(ctx, reader, scan, query, Hash64(canonical), legacySuffix, maxEventIDs)
	if err != nil {
		return nil, fmt.Errorf("find the events of an application's id: %w", err)
	}
	return ids, nil
}

// ULIDScanner scans the 16 bytes of a ULID as its text, and NULL as "".
type ULIDScanner struct{ Dest *string }

// Scan implements sql.Scanner.
func (s ULIDScanner) Scan(value any) error {
	*s.Dest = ""
	if b, ok := value.([]byte); ok && len(b) == len(ulid.ULID{}) {
		*s.Dest = ulid.ULID(b).String()
	}
	return nil
}

// CanonicalKey normalizes the spelling of a key. isGlobal reports whether the key is globally
// unique, which is assumed of a ULID, a UUID and any 32 hexadecimal digits.
func CanonicalKey(key string) (text string, isGlobal bool) {
	if id, ok := parseULID(key); ok {
		return id.String(), true
	}

	digits := key
	hasUUIDDashes := len(key) == 36 && key[8] == '-' && key[13] == '-' && key[18] == '-' && key[23] == '-'
	if hasUUIDDashes {
		digits = strings.ReplaceAll(key, "-", "")
	}
	if len(digits) != 32 {
		return key, false
	}
	if _, err := hex.DecodeString(digits); err != nil {
		return key, false
	}
	return strings.ToLower(digits), true
}

// parseULID accepts either case.
func parseULID(key string) (ulid.ULID, bool) {
	if utf8.RuneCountInString(key) != ulid.EncodedSize { // This saves a copy of any other key.
		return ulid.ULID{}, false
	}
	id, err := ulid.ParseStrict(strings.ToUpper(key))
	return id, err == nil
}

// EventIDFromKey returns the event id for a globally unique key. A ULID is kept. Any other key is
// hashed, and prefixed with the row's time, because ascending ids keep their indexes dense.
func EventIDFromKey(key string, createdAt time.Time) ulid.ULID {
	if id, ok := parseULID(key); ok {
		return id
	}
	return MakeULID(createdAt, sha256.Sum256([]byte(key)))
}

// MakeULID builds a ULID from a time, which may be zero, and the first 80 bits of a hash.
func MakeULID(at time.Time, sum [sha256.Size]byte) (id ulid.ULID) {
	if ms := at.UnixMilli(); ms > 0 {
		_ = id.SetTime(uint64(ms)) // After the year 10889 this fails, and leaves the time 0.
	}
	_ = id.SetEntropy(sum[:10]) // This fails only for a wrong length.
	return id
}

// Hash returns the SHA-256 of some strings. It prefixes each with its length, so that ("ab", "c")
// differs from ("a", "bc").
func Hash(parts ...string) [sha256.Size]byte {
	text := make([]byte, 0, 512) // This stays on the stack.
	for _, part := range parts {
		text = append(binary.BigEndian.AppendUint64(text, uint64(len(part))), part...)
	}
	return sha256.Sum256(text)
}

// Hash64 returns the first eight bytes of Hash.
func Hash64(parts ...string) int64 {
	sum := Hash(parts...)
	return int64(binary.BigEndian.Uint64(sum[:]))
}
