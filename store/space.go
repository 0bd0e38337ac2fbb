package store

import (
	"context"
	"fmt"
)

// Space is how the pages of the database are used.
type Space struct {
	PageBytes int64
	Pages     int64 // of the database
	Free      int64 // of them unused: the next rows go there
	GivesBack bool  // the file can shrink: it was made with auto_vacuum
}

// Space reads how the database is used.
func (db *DB) Space(ctx context.Context) (s Space, err error) {
	var auto int
	err = db.reader.QueryRowContext(ctx, `SELECT page_size, page_count, freelist_count, auto_vacuum
		FROM pragma_page_size, pragma_page_count, pragma_freelist_count, pragma_auto_vacuum`).Scan(&s.PageBytes, &s.Pages, &s.Free, &auto)
	s.GivesBack = auto == 2
	return s, err
}

// keptFree is how many free pages stay in the file: giving back what the next
// transactions take again would be work for nothing.
const keptFree = 256

// GiveBack takes up to pages free pages off the end of the file and reports how
// many more it could: 0 when few enough are free, or the database was made
// without auto_vacuum. The file itself becomes shorter with the next
// checkpoint. Cost: each page given back is one page written.
//
// For package internal/engine/retention of this module.
func (tx *Tx) GiveBack(pages int64) (left int64, err error) {
	if left, err = tx.spare(); err != nil || left == 0 {
		return 0, err
	}
	err = tx.raw(func(k *conn) error {
		k.internal = true
		defer func() { k.internal = false }()
		_, err := k.exec(fmt.Sprintf("PRAGMA incremental_vacuum(%d)", min(pages, left)), nil)
		return err
	})
	if err != nil {
		return 0, err
	}
	return tx.spare()
}

// spare is how many pages could be given back.
func (tx *Tx) spare() (pages int64, err error) {
	err = tx.QueryRowContext(context.Background(), `SELECT iif(auto_vacuum = 2, max(0, freelist_count - ?), 0)
		FROM pragma_auto_vacuum, pragma_freelist_count`, keptFree).Scan(&pages)
	return pages, err
}
