// Package appfile reads an application's SQLite file: its outbox table as the source of an
// intake, and other tables for a capture. The file belongs to the application, which may be
// written in any language and knows nothing of its reader.
//
// # Sharing a file with another program
//
//  1. Reads use a read-only connection, and are dropped if a program with other locks was
//     writing meanwhile. Writes need proof of shared locks (proof.go; TestOtherLocks,
//     TestApplicationInAVirtualMachine).
//  2. Each read or removal has a connection of its own. While one is open, the application's last
//     close leaves its -wal behind, and SQLite applies that to whichever file has the name next. If a
//     close falls into a read, outlog tidies in its place, unless the file has been replaced
//     (TestCloseAfterAUse, TestCloseDuringARead, TestReplacedDuringARead).
//  3. Only the file's owner reads it: the first reader of a file in WAL mode creates
//     -shm and -wal, and the application could not write those of another user
//     (TestFileOfAnotherUser).
//  4. Checking for a commit takes no lock. The files are checked after each notification from the
//     operating system, and polled while a writer holds its lock, because the notification comes
//     before the commit is visible (pace.go; TestEveryCommitIsRead, TestPollsOnlyForAWriter).
//  5. A read is short: at most 500 rows and 8 MiB, and its transaction ends before anything
//     else is done (TestReadIsBounded).
//  6. Rows are deleted only while no other process reads the file
//     (TestApplicationIsNotDisturbed). Windows cannot keep new readers out meanwhile, so
//     there the application must also be idle (TestRemovalWaitsForAPauseOnWindows).
//  7. One process reads a file, whatever path leads to it (TestOneReaderPerFile).
//
// Start reading at read.go for the outbox table, and at reader.go for other tables.
package appfile
