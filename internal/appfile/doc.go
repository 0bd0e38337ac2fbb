// Package appfile reads the outbox table of an application's SQLite file, as a source
// of an intake. The file belongs to the application, which may be written in any
// language and knows nothing of its reader.
//
// # Living beside another program
//
//  1. A connection is open only while something changes, and is closed after 100 ms of
//     quiet: as long as one is open, commits stay in the -wal file when the application
//     stops, and a backup copied over the file is undone (TestBackupOverStoppedFile).
//  2. Only the file's owner reads it: the first reader of a file in WAL mode creates
//     -shm and -wal, and the application could not write those of another user
//     (TestFileOfAnotherUser).
//  3. Polling the change counter costs two small reads and takes no lock. It is polled
//     after each notification from the operating system until it changes, because
//     the notification comes before the commit is visible (TestEveryCommitIsRead).
//  4. What was read is synced before it is returned (TestReadIsSynced).
//  5. A read is short: at most 500 rows, and its transaction ends before anything else
//     is done.
//  6. Taken rows are removed only while no other process reads the file
//     (TestApplicationIsNotDisturbed).
//  7. One process reads a file, whatever path leads to it (TestOneReaderPerFile).
//
// Start reading at file.go.
package appfile
