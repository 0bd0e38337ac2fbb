package store

import (
	"modernc.org/libc"
	sqlite3 "modernc.org/sqlite/lib"
)

// statementJournalBytes is how much SQLite keeps in memory of the journal with which it can undo one statement.
//
// An append that splits several b-trees can exceed the default of 64 KiB. The journal then stays in a file for the
// rest of the transaction, so that each further append writes 17 KB there. temp_store = MEMORY would end that too,
// but would give a large UPDATE or sort no limit.
//
// SQLite moves the journal to its file with one write, which fails unless it has less than 128 KiB.
const statementJournalBytes = 124 << 10

// The setting applies to the whole process. SQLite refuses it after its first use, which only costs time.
func init() {
	const argumentBytes = 8

	tls := libc.NewTLS()
	defer tls.Close()
	arguments := tls.Alloc(argumentBytes)
	defer tls.Free(argumentBytes)

	sqlite3.Xsqlite3_config(tls, sqlite3.SQLITE_CONFIG_STMTJRNL_SPILL, libc.VaList(arguments, int32(statementJournalBytes)))
}
