package intake

import (
	"crypto/sha256"
	byteorder "encoding/binary"
	"encoding/hex"
	"strconv"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/outbox"
)

// Place identifies a row where it is. A number alone does not: after a restore or a rebuild,
// another row may have it.
type Place struct {
	Number  int64
	mark    int64 // hash of the key, and of the time unless the key is globally unique
	content int64 // hash of aggregate, type and payload
}

// Place returns the identity of the row.
func (r *Row) Place() Place {
	at := r.IDTime
	if r.timed() {
		at = r.CreatedAt
	}
	return Place{r.Number, r.mark(at), contentOf(&r.Event)}
}

func (r *Row) mark(at time.Time) int64 {
	if _, global := canonical(r.KeyText); global {
		return hash64(r.Key, "")
	}
	return hash64(r.Key, millis(at))
}

// formerMark is the mark that format 3 stored, which lacks some forms of the time.
func (r *Row) formerMark() int64 { return r.mark(r.IDTime) }

// timed reports whether the row's time is part of its identity. That holds for an integer key,
// because a restored or emptied table gives the same integers to other events.
func (r *Row) timed() bool {
	if r.CreatedAt.IsZero() || len(r.KeyText) > 20 {
		return false
	}
	_, err := strconv.ParseInt(strings.TrimSuffix(r.KeyText, ".0"), 10, 64) // some drivers bind every number as REAL
	return err == nil
}

func contentOf(e *outbox.Event) int64 {
	return hash64(e.AggregateType, e.AggregateID, e.Type, string(e.Payload))
}

// canonical returns one spelling for all ways to write a key, and whether the key is unique
// beyond its file: a ULID, a UUID or 32 hexadecimal digits.
func canonical(key string) (text string, global bool) {
	if id, err := ulid.ParseStrict(strings.ToUpper(key)); err == nil {
		return id.String(), true
	}
	digits := key
	if len(key) == 36 && key[8] == '-' && key[13] == '-' && key[18] == '-' && key[23] == '-' {
		digits = strings.ReplaceAll(key, "-", "")
	}
	if _, err := hex.DecodeString(digits); err == nil && len(digits) == 32 {
		return strings.ToLower(digits), true
	}
	return key, false
}

// identity is what makes two rows the same event: they have the same key, scope and content.
type identity struct {
	key     int64 // hash of the canonical key; for a row without one, of its number and time
	scope   int64 // the source's id, or 0 for a globally unique key in a listed file
	content int64
	time    int64 // in ms, of a timed row and of a tenant's row without a unique key; otherwise 0
	global  bool  // the key is globally unique
}

func (s *record) identify(r *Row, content int64) identity {
	key, global := canonical(r.KeyText)
	who := identity{key: hash64(key), scope: s.id, content: content, global: global}
	if global && s.tenant == "" {
		who.scope = 0
	}
	if key == "" {
		who.key = hash64(strconv.FormatInt(r.Number, 10), millis(r.IDTime))
	}
	if r.timed() || (s.tenant != "" && !global && !r.CreatedAt.IsZero()) {
		who.time = r.CreatedAt.UnixMilli()
	}
	if r.again {
		who.content = hash64(strconv.FormatInt(content, 10), millis(r.CreatedAt))
	}
	return who
}

// idOfKey returns the event id for a globally unique key. A ULID is kept. Any other id begins
// with the row's time, because rising ids keep the indexes on them dense.
func idOfKey(key string, at time.Time) ulid.ULID {
	if id, err := ulid.ParseStrict(strings.ToUpper(key)); err == nil {
		return id
	}
	return makeID(at, sha256.Sum256([]byte(key)))
}

// idOfContent returns the event id for a row whose key alone does not identify it. It depends
// only on the row and the file's name, so it is the same after a lost data directory.
func (s *record) idOfContent(r *Row) ulid.ULID {
	file := s.label
	number := ""
	at := time.Time{}
	key, global := canonical(r.KeyText)
	switch {
	case global && s.tenant == "": // reused; a copy of the file has the same event
		file = ""
	case key == "": // two such rows with the same content are two events
		number, at = strconv.FormatInt(r.Number, 10), r.IDTime
	case r.again:
		number, at = millis(r.CreatedAt), r.CreatedAt
	}
	e := &r.Event
	return makeID(at, hash(file, key, number, e.AggregateType, e.AggregateID, e.Type, string(e.Payload)))
}

func makeID(at time.Time, sum [sha256.Size]byte) (id ulid.ULID) {
	if ms := at.UnixMilli(); ms > 0 {
		_ = id.SetTime(uint64(ms)) // fails after the year 10889, and leaves 0
	}
	_ = id.SetEntropy(sum[:10]) // fails for another length
	return id
}

func millis(t time.Time) string { return strconv.FormatInt(t.UnixMilli(), 10) }

// hash digests a list of texts. Each is preceded by its length, so their borders count.
func hash(parts ...string) (sum [sha256.Size]byte) {
	h := sha256.New()
	for _, p := range parts {
		h.Write(byteorder.BigEndian.AppendUint64(sum[:0], uint64(len(p))))
		h.Write([]byte(p))
	}
	h.Sum(sum[:0])
	return sum
}

func hash64(parts ...string) int64 {
	sum := hash(parts...)
	return int64(byteorder.BigEndian.Uint64(sum[:]))
}
