package capture

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
)

// chunk is a run of neighbouring rows. The rows themselves decide where a chunk begins, so an
// insert or a deletion changes only the chunk that it is in.
type chunk struct {
	rows
	name int64
	hash chunkHash
}

type chunkHash [16]byte

// Names that no key can give, because those are odd.
const (
	noChunk    = 0 // a row of the copy that has left its chunk
	firstChunk = 2 // the rows before the first one that begins a chunk
)

// chunkBytes is the average size of a chunk of large rows.
const chunkBytes = 32 << 10

// begins reports whether a row begins a chunk, and that chunk's name.
func (s *source) begins(r row, current *chunk) (name int64, ok bool) {
	h := uint64(14695981039346656037) // FNV-1a, with its bits mixed afterwards
	for _, c := range r.key() {
		h = (h ^ uint64(c)) * 1099511628211
	}
	h = (h ^ h>>32) * 0x9e3779b97f4a7c15
	weight := max(len(r.values), chunkBytes/s.limits.chunkRows)
	full := current.len() >= 8*s.limits.chunkRows || len(current.buffer) >= 8*chunkBytes
	return int64(h | 1), full || int(h>>32%chunkBytes) < weight
}

// walk reads the whole table, and calls visit with each chunk. The chunk is valid only during
// the call. A row that moves during the walk may be seen twice, or not at all.
func (s *source) walk(ctx context.Context, sh *shape, visit func(*chunk) error) error {
	c, columns := &chunk{name: firstChunk}, fmt.Appendf(nil, "%d%q", sh.Keys, sh.Columns)
	flush := func() error {
		if c.len() == 0 {
			return nil
		}
		h := sha256.New()
		h.Write(columns)
		h.Write(c.buffer)
		c.hash = chunkHash(h.Sum(nil))
		defer c.reset()
		return visit(c)
	}
	var page rows
	for cursor := []any(nil); ; {
		var err error
		if cursor, err = s.page(ctx, sh, cursor, &page); err != nil {
			return err
		}
		for i := range page.len() {
			r := page.at(i)
			if name, ok := s.begins(r, c); ok {
				if err := flush(); err != nil {
					return err
				}
				c.name = name
			}
			c.add(r)
		}
		if cursor == nil {
			return flush()
		}
	}
}

func (c *chunk) clone() *chunk {
	return &chunk{rows{slices.Clone(c.buffer), slices.Clone(c.ends)}, c.name, c.hash}
}

// ids returns the aggregate id of each row.
func (c *chunk) ids() []string {
	ids := make([]string, c.len())
	for i := range ids {
		ids[i] = idOf(c.at(i).key())
	}
	return ids
}
