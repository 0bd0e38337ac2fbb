// Package retention prunes the log: it finds events that a rule lets go and that have no
// holder, archives them, and deletes them in small steps between the transactions of other
// writers.
//
// outbox.Log.Prune checks, in the transaction that deletes, which events may be deleted at
// all; this package chooses the expired ones and the pace. Start reading at Prune; loop.go
// is the part of a running node, and erase.go overwrites the remains of deleted rows.
//
// # The archive
//
// An Archive keeps events in files before they are pruned: NDJSON compressed with zstd, or
// Parquet, for other tools to read.
//
// A file holds the events of one log from a first position to a last one, both
// in its name. It is written under a temporary name, synced, renamed, and the
// directory is synced: under its own name it is whole. Only then may the events
// be deleted, in any number of steps, and never beyond it.
//
// A crash in between leaves events that are in a file and in the log. Covers
// finds that file, so that they are not archived a second time. No archive file is
// ever deleted; a temporary one of a killed run goes after a day.
package retention
