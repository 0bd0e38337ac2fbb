package intake

import (
	"strconv"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/admin/intakestate"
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
	if _, isGlobal := intakestate.CanonicalKey(r.KeyText); isGlobal {
		return intakestate.Hash64(r.Key, "")
	}
	return intakestate.Hash64(r.Key, formatMillis(createdAt))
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
	return intakestate.Hash64(e.AggregateType, e.AggregateID, e.Type, string(e.Payload))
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
	key, isGlobal := intakestate.CanonicalKey(row.KeyText)
	identity := rowIdentity{
		key:              intakestate.Hash64(key),
		scope:            r.id,
		content:          contentHash,
		isGloballyUnique: isGlobal,
	}

	// A UUID or ULID means the same event in every file, except that tenants are kept apart.
	if isGlobal && r.tenant == "" {
		identity.scope = sharedScope
	}
	if key == "" { // The row's number and time stand in for a missing key.
		identity.key = intakestate.Hash64(strconv.FormatInt(row.Number, 10), formatMillis(row.IDTime))
	}

	// The application may reuse an integer key, or a tenant's key that is not globally unique. Keep
	// the creation time, to tell rows with the same key apart.
	isDatedTenantRow := r.tenant != "" && !isGlobal && !row.CreatedAt.IsZero()
	if row.hasTimedIntegerKey() || isDatedTenantRow {
		identity.createdAt = row.CreatedAt.UnixMilli()
	}
	if row.isRecurrence { // Only the time distinguishes this row from an earlier one.
		identity.content = intakestate.Hash64(strconv.FormatInt(contentHash, 10), formatMillis(row.CreatedAt))
	}
	return identity
}

// eventIDFromContent derives an event id from a hash of the row, for a row whose key (the
// application's event_id) is missing or may not be unique. The hash includes the source's label, a
// stable name for its file. Nothing is random, so the id is the same after a lost data directory.
func (r *sourceRecord) eventIDFromContent(row *Row) ulid.ULID {
	label := r.label
	discriminator := ""
	idTime := time.Time{}

	key, isGlobal := intakestate.CanonicalKey(row.KeyText)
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
	return intakestate.MakeULID(idTime, intakestate.Hash(label, key, discriminator, e.AggregateType, e.AggregateID, e.Type, string(e.Payload)))
}

func formatMillis(t time.Time) string { return strconv.FormatInt(t.UnixMilli(), 10) }
