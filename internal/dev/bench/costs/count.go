package main

import (
	"math"
	"runtime"
	"sync/atomic"
	"unsafe"

	"modernc.org/libc"
	sqlite3 "modernc.org/sqlite/lib"
)

// counts has an amount for each of kinds.
type counts map[string]float64

var kinds = []string{"statements", "allocations", "pages"}

// These cover all SQLite connections of the process.
var statements, pages atomic.Int64

func init() {
	sqlite3.Xsqlite3_auto_extension(libc.NewTLS(), cFunction(traceConnection))
}

// cFunction returns a Go function as the translated C code expects it.
func cFunction[T any](f T) uintptr { return *(*uintptr)(unsafe.Pointer(&struct{ f T }{f})) }

func traceConnection(tls *libc.TLS, db, _, _ uintptr) int32 {
	return sqlite3.Xsqlite3_trace_v2(tls, db, sqlite3.SQLITE_TRACE_PROFILE, cFunction(countStatement), db)
}

// countStatement is called when a statement has ended.
func countStatement(tls *libc.TLS, _ uint32, db, _, _ uintptr) int32 {
	const resultBytes, resets = 8, 1
	results := tls.Alloc(resultBytes) // the current and the highest value
	defer tls.Free(resultBytes)

	sqlite3.Xsqlite3_db_status(tls, db, sqlite3.SQLITE_DBSTATUS_CACHE_WRITE, results, results+4, resets)
	pages.Add(int64(libc.AtomicLoadNInt32(results, 0)))
	statements.Add(1)
	return 0
}

func totals() counts {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	return counts{"statements": float64(statements.Load()), "allocations": float64(memory.Mallocs), "pages": float64(pages.Load())}
}

// countEach runs work, and returns what it has cost for each of its events.
func countEach(events int, work func() error) (counts, error) {
	before := totals()
	err := work()

	result := totals()
	for kind, total := range result {
		result[kind] = math.Round((total-before[kind])/float64(events)*100) / 100
	}
	return result, err
}
