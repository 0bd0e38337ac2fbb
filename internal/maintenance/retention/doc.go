// Package retention prunes the log. It finds the events that have expired under a Rule, archives
// them, and deletes them in short transactions between those of other writers. An expired event
// stays while it has a holder, such as a consumer or relay that still needs it.
//
// This package selects the expired events and throttles the work. outbox.Log.Prune checks again,
// inside the deleting transaction, that they may be deleted.
//
// Start reading at Prune in prune.go. loop.go prunes periodically in a running node, forget.go
// deletes the records that outlive their events, and erase.go overwrites the remains of deleted
// rows.
//
// # The archive
//
// An Archive stores events in files before they are pruned. The files are meant for other tools,
// and are either NDJSON compressed with zstd, or Parquet.
//
// A file holds a range of positions of one log, and has that range in its name. It is written under
// a temporary name, synced and renamed, and then the directory is synced. So a file with its final
// name is complete. Only then are its events deleted, in any number of transactions.
//
// A crash before the deletion leaves events both in a file and in the log. FileContaining finds
// that file, so that they are not archived twice. An archive file is never deleted. The temporary
// file of a killed process is removed after a day.
package retention
