package store_test

import (
	"database/sql/driver"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"modernc.org/sqlite"

	"outlog/store"
)

func init() {
	// slow_query takes a while, and returns how many calls were running at its start.
	var running atomic.Int64
	sqlite.MustRegisterScalarFunction("slow_query", 0, func(*sqlite.FunctionContext, []driver.Value) (driver.Value, error) {
		concurrent := running.Add(1)
		defer running.Add(-1)
		time.Sleep(30 * time.Millisecond)
		return concurrent, nil
	})
}

func TestBurstOfSlowQueriesUsesFewConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openWithTable(t, store.Options{})

		// The pool opens 16 connections at once (basePoolSize), and more only while few queries run.
		const queries, maxConnections = 200, 40
		var requests sync.WaitGroup
		for range queries {
			requests.Go(func() {
				var concurrent int
				assert.NoError(t, db.Reader().QueryRow(`SELECT slow_query()`).Scan(&concurrent))
				assert.Less(t, concurrent, maxConnections)
			})
		}
		requests.Wait()
	})
}
