package intake

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"outlog/internal/base/platform"
	"outlog/store"
)

// A pattern also matches backups. So whenever a tenant's table is read from its first row, its rows are
// compared with those that other files have had. A file with such a row is held, and nothing is imported.

// errCopy ends each step of a tenant whose file is held.
var errCopy = errors.New("the file is a copy of another one")

// evidence says why a file is a copy. The zero value says that it is none.
type evidence struct {
	source int64 // the original's record; 0 for a listed file, whose unique keys have no scope
	row    int64 // fingerprint of a row that both have had
}

func fingerprint(r *Row) int64 {
	return hash64(r.Key, millis(r.CreatedAt), strconv.FormatInt(contentOf(&r.Event), 10)) | 1
}

// findOriginal compares the first rows of a tenant's file with those of other files.
func (s *record) findOriginal(ctx context.Context, q store.Querier, rows []Row) (evidence, error) {
	for i := range rows { // the original's rows may have been forgotten since
		if fingerprint(&rows[i]) == s.copied.row {
			return s.copied, nil
		}
	}
	// Tenants often begin with equal rows. Without a unique key, only one row is compared: the first
	// with a time and a predecessor. None is if the file was seen to begin empty.
	onlyUnique := s.wasEmpty
	for i := range rows {
		r := &rows[i]
		who := s.identify(r, contentOf(&r.Event))
		if !who.global {
			if onlyUnique || r.Number <= 1 || r.CreatedAt.IsZero() {
				continue
			}
			onlyUnique = true
		}
		var scope int64
		found, err := store.Found(q.QueryRowContext(ctx, `SELECT scope FROM intake_imported WHERE key = ? AND content = ? AND (? OR created_at = ?)
			ORDER BY scope = ? DESC, scope LIMIT 1`, who.key, who.content, who.global, who.time, s.id), &scope)
		if err != nil {
			return evidence{}, err
		}
		own := s.id != 0 && scope == s.id
		ownWhenListed := scope == 0 && s.rereadAt != 0
		if found && !own && !ownWhenListed {
			return evidence{scope, fingerprint(r)}, nil
		}
	}
	return evidence{}, nil
}

// holdIfCopy stores what a read shows about the origin of a tenant's file. It returns errCopy for a
// copy that no operator has accepted.
func (in *Intake) holdIfCopy(ctx context.Context, b Batch) (err error) {
	was := &in.record
	now := was.tenancy
	now.copied = evidence{}
	if was.cursor == 0 {
		if now.copied, err = was.findOriginal(ctx, in.db.Reader(), b.Rows); err != nil {
			return err
		}
		now.wasEmpty = now.wasEmpty || b.Last == 0
	}
	now.accepted = now.accepted && now.copied == was.copied
	if file := platform.FileID(b.File); now != was.tenancy || (file != "" && file != was.file) {
		err = in.change(ctx, func(tx *store.Tx, s *record) error {
			s.tenancy, s.file = now, file
			return errors.Join(s.save(ctx, tx), s.saveTenancy(ctx, tx))
		})
	}
	if err == nil && now.copied.row != 0 && !now.accepted {
		return errCopy
	}
	return err
}

// sortOriginalsFirst orders tenants so that a file comes before its likely copies: first those that were
// read before, then those whose names extend fewer other names, then the older files.
func sortOriginalsFirst(names []string, files map[string]string, known map[string]Tenant) {
	ranks := make(map[string][]int64, len(names))
	for _, name := range names {
		novelty := int64(2)
		if known[name].cursor > 0 {
			novelty = 0
		} else if known[name].State == Following {
			novelty = 1
		}
		ranks[name] = []int64{novelty, namesWithin(name, files), platform.Born(files[name]).UnixMicro(), int64(len(name))}
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(slices.Compare(ranks[a], ranks[b]), cmp.Compare(a, b)) })
}

// namesWithin counts the other tenants with whose name this one begins or ends, as acme.bak and old-acme do with acme.
func namesWithin(name string, files map[string]string) (n int64) {
	for i, r := range name {
		if strings.ContainsRune(".-_ ~", r) && (files[name[:i]] != "" || files[name[i+1:]] != "") {
			n++
		}
	}
	return n
}
