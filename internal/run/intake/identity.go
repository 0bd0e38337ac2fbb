package intake

import (
	"crypto/sha256"
	byteorder "encoding/binary"
	"encoding/hex"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/oklog/ulid/v2"

	"outlog/outbox"
)

// RowRef identifies a row in its source. The number alone is not enough, because another row may
// have that number after a restore or a rebuild.
type RowRef struct {
	Number      int64
	keyHash     int64 // See Row.keyHash. The ledger stores it in the column "mark".
	contentHash int64
}

// Ref returns the reference that identifies the row in its source.
func (r *Row) Ref() RowRef {
	createdAt := r.IDTime
	if r.hasTimedIntegerKey() {
		createdAt = r.CreatedAt
	}
	return RowRef{Number: r.Number, keyHash: r.keyHash(createdAt), contentHash: hashContent(&r.Event)}
}

// keyHash hashes the row's key. Unless the key is globally unique, the hash includes createdAt.
func (r *Row) keyHash(createdAt time.Time) int64 {
	if _, isGlobal := canonicalKey(r.KeyText); isGlobal {
		return hash64(r.Key, "")
	}
	return hash64(r.Key, formatMillis(createdAt))
}

// format3KeyHash returns the hash as format 3 stored it. That format could parse fewer kinds of
// time.
func (r *Row) format3KeyHash() int64 { return r.keyHash(r.IDTime) }

// hasTimedIntegerKey reports whether the row's event_id is an integer, and the row has a
// created_at. The time is then part of its identity, because a restored or emptied table gives the
// same integers to other events.
func (r *Row) hasTimedIntegerKey() bool {
	const maxInt64Length = 20
	if r.CreatedAt.IsZero() || len(r.KeyText) > maxInt64Length {
		return false
	}

	digits := strings.TrimSuffix(r.KeyText, ".0") // Some drivers bind every number as REAL.
	_, err := strconv.ParseInt(digits, 10, 64)
	return err == nil
}

func hashContent(e *outbox.Event) int64 {
	return hash64(e.AggregateType, e.AggregateID, e.Type, string(e.Payload))
}

// canonicalKey normalizes the spelling of a key. isGlobal reports whether the key is globally
// unique, which is assumed of a ULID, a UUID and any 32 hexadecimal digits.
func canonicalKey(key string) (text string, isGlobal bool) {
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

// rowIdentity is a row's dedup key: rows with the same key, scope and content are the same event.
type rowIdentity struct {
	key     int64 // The hash of the canonical key, or of the number and time if the row has no key.
	scope   int64 // The source's id, or sharedScope.
	content int64

	// createdAt is in Unix milliseconds. It is set only for a row with an integer key, and for a
	// tenant's row whose key is not globally unique.
	createdAt int64

	isGloballyUnique bool // The key is globally unique.
}

// sharedScope is the scope of the globally unique keys of all listed files. Such a row is therefore
// a duplicate in any of these files.
const sharedScope = 0

// identify returns the values by which a row is deduplicated: hashes of its key (the application's
// event_id) and of its content, and the scope within which they count, which is usually the source.
func (r *sourceRecord) identify(row *Row, contentHash int64) rowIdentity {
	key, isGlobal := canonicalKey(row.KeyText)
	identity := rowIdentity{
		key:              hash64(key),
		scope:            r.id,
		content:          contentHash,
		isGloballyUnique: isGlobal,
	}

	// A UUID or ULID means the same event in every file, except that tenants are kept apart.
	if isGlobal && r.tenant == "" {
		identity.scope = sharedScope
	}
	if key == "" { // The row's number and time stand in for a missing key.
		identity.key = hash64(strconv.FormatInt(row.Number, 10), formatMillis(row.IDTime))
	}

	// The application may reuse an integer key, or a tenant's key that is not globally unique. Keep
	// the creation time, to tell rows with the same key apart.
	isDatedTenantRow := r.tenant != "" && !isGlobal && !row.CreatedAt.IsZero()
	if row.hasTimedIntegerKey() || isDatedTenantRow {
		identity.createdAt = row.CreatedAt.UnixMilli()
	}
	if row.isRecurrence { // Only the time distinguishes this row from an earlier one.
		identity.content = hash64(strconv.FormatInt(contentHash, 10), formatMillis(row.CreatedAt))
	}
	return identity
}

// eventIDFromKey returns the event id for a globally unique key. A ULID is kept. Any other key is
// hashed, and prefixed with the row's time, because ascending ids keep their indexes dense.
func eventIDFromKey(key string, createdAt time.Time) ulid.ULID {
	if id, ok := parseULID(key); ok {
		return id
	}
	return makeULID(createdAt, sha256.Sum256([]byte(key)))
}

// eventIDFromContent derives an event id from a hash of the row, for a row whose key (the
// application's event_id) is missing or may not be unique. The hash includes the source's label, a
// stable name for its file. Nothing is random, so the id is the same after a lost data directory.
func (r *sourceRecord) eventIDFromContent(row *Row) ulid.ULID {
	label := r.label
	discriminator := ""
	idTime := time.Time{}

	key, isGlobal := canonicalKey(row.KeyText)
	switch {
	case isGlobal && r.tenant == "":
		// The application has reused a UUID or ULID. A copy of the file must produce the same id.
		label = ""
	case key == "":
		// Two rows without a key are two events, even if their content is the same.
		discriminator, idTime = strconv.FormatInt(row.Number, 10), row.IDTime
	case row.isRecurrence:
		// An earlier row had the same key and content, and differs only in its time.
		discriminator, idTime = formatMillis(row.CreatedAt), row.CreatedAt
	}

	e := &row.Event
	return makeULID(idTime, hash(label, key, discriminator, e.AggregateType, e.AggregateID, e.Type, string(e.Payload)))
}

// makeULID builds a ULID from a time, which may be zero, and the first 80 bits of a hash.
func makeULID(at time.Time, sum [sha256.Size]byte) (id ulid.ULID) {
	if ms := at.UnixMilli(); ms > 0 {
		_ = id.SetTime(uint64(ms)) // After the year 10889 this fails, and leaves the time 0.
	}
	_ = id.SetEntropy(sum[:10]) // This fails only for a wrong length.
	return id
}

func formatMillis(t time.Time) string { return strconv.FormatInt(t.UnixMilli(), 10) }

// hash returns the SHA-256 of some strings. It prefixes each with its length, so that ("ab", "c")
// differs from ("a", "bc").
func hash(parts ...string) [sha256.Size]byte {
	text := make([]byte, 0, 512) // This stays on the stack.
	for _, part := range parts {
		text = append(byteorder.BigEndian.AppendUint64(text, uint64(len(part))), part...)
	}
	return sha256.Sum256(text)
}

func hash64(parts ...string) int64 {
	sum := hash(parts...)
	return int64(byteorder.BigEndian.Uint64(sum[:]))
}
