// Package testkit has helpers for the tests of this module: captured logs, query plans, waits
// with a limit, skips for what a machine lacks, and what a power cut would leave of a program's
// files.
//
// # Power cuts
//
// Record runs the program under strace and keeps every call that changes a
// directory, in order, with every fsync. A Disk replays the recording up to any
// moment and then cuts the power: what was synced stays, and of the rest some
// is lost.
//
//   - A write, a truncation, or a change of a directory (create, rename, remove)
//     is safe when an fsync of that file or directory has returned which began
//     after the change had returned. Syncing a file does not make its name safe.
//   - Everything else may be there, or not, or in part: any subset of the calls
//     on each file, in sectors of 512 or 4096 bytes; see Loss. A call that had
//     begun and not returned is like one that was not synced.
//   - A write that is lost leaves what was there before, or zeros.
//
// The program must name its files in full, or by directory descriptors as Go
// does, and not append (O_APPEND). The directory's path must have no symbolic links.
//
// Memory that is mapped is not seen. Recording.Mapped names the files that were
// mapped for writing, so that a test can see that there is only SQLite's -shm,
// which holds no durable data.
//
// Start reading at Record, then Disk.Cut.
package testkit
