package store_test

import (
	"database/sql/driver"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/internal/base/private"
	"outlog/store"
)

// joinInsertOfRow1 starts a call in the transaction of another caller, which has inserted row 1.
func joinInsertOfRow1(t *testing.T, db *store.DB, call func() error) (original, joiner *asyncCall) {
	release := make(chan struct{})
	original = startCall(func() error {
		return db.Update(t.Context(), func(tx *store.Tx) error {
			<-release
			return insertRow(tx, 1)
		})
	})
	joiner = startCall(call)

	close(release)
	synctest.Wait()
	return original, joiner
}

func TestFailedCallWaitsForWhatItHasSeen(t *testing.T) {
	for name, callback := range map[string]func(*store.Tx) error{
		"error": inserting(1),
		"panic": func(tx *store.Tx) error { panic(insertRow(tx, 1)) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := newFakeDisk()
				db := openOnFakeDisk(t, store.Options{}, disk)
				disk.blocking.Store(true)

				original, duplicate := joinInsertOfRow1(t, db, func() (err error) {
					defer func() {
						if recovered, ok := recover().(error); ok {
							err = recovered
						}
					}()
					return db.Update(t.Context(), callback)
				})
				requireBlocked(t, original, duplicate)

				disk.finishSync(nil)
				requireSucceeded(t, original)
				require.True(t, store.IsConstraint(duplicate.err), duplicate.err)
			})
		})
	}
}

func TestDuplicateOfALostRowIsNoDuplicate(t *testing.T) {
	for name, c := range map[string]struct {
		statement   string
		failsCommit bool
	}{
		"the commit fails":             {statement: insertSQL(1), failsCommit: true},
		"it aborts the original's too": {statement: `INSERT OR ROLLBACK INTO t (id) VALUES (1)`},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var failsCommit atomic.Bool
				db := openWithTable(t, store.Options{Engine: private.StoreOptions{Failpoint: failpoint.At(failpoint.StoreBeforeCommit, 0, func() error {
					if failsCommit.Load() {
						return errors.New("the disk is full")
					}
					return nil
				})}})
				failsCommit.Store(c.failsCommit)

				original, duplicate := joinInsertOfRow1(t, db, func() error { return execInUpdate(t, db, c.statement) })

				require.Error(t, original.err)
				require.ErrorIs(t, duplicate.err, store.ErrUnavailable)
				require.False(t, store.IsConstraint(duplicate.err))
				require.NotContains(t, duplicate.err.Error(), "UNIQUE")
				require.Empty(t, storedIDs(t, db))
			})
		})
	}
}

// remoteValue is an argument that comes from another database, whose connection has broken.
type remoteValue struct{}

func (remoteValue) Value() (driver.Value, error) { return nil, driver.ErrBadConn }

func TestAnotherDatabasesErrorLeavesTheWriterUsable(t *testing.T) {
	db := openWithTable(t, store.Options{})
	for name, callback := range map[string]func(*store.Tx) error{
		"returned": func(*store.Tx) error { return fmt.Errorf("read the prices: %w", driver.ErrBadConn) },
		"argument of Exec": func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `SELECT ?`, remoteValue{})
			return err
		},
		"argument of QueryRow": func(tx *store.Tx) error { return tx.QueryRowContext(t.Context(), `SELECT ?`, remoteValue{}).Err() },
		"argument of Scan":     func(tx *store.Tx) error { return tx.Scan(t.Context(), `SELECT ?`, []any{remoteValue{}}, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			require.ErrorContains(t, db.Update(t.Context(), callback), driver.ErrBadConn.Error())
			require.NoError(t, db.Update(t.Context(), doNothing))
		})
	}
}

func TestCloseInsideUpdateIsRefused(t *testing.T) {
	db := openWithTable(t, store.Options{})

	require.ErrorIs(t, db.Update(t.Context(), func(*store.Tx) error { return db.Close() }), store.ErrNested)
	require.NoError(t, db.Update(t.Context(), inserting(1)))
}
