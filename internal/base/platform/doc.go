// Package platform wraps what the other packages need from the operating system and the Go runtime.
//
//   - lock.go makes one process the owner of a database.
//   - connections.go keeps the process from releasing the locks of its own SQLite connections.
//   - filesystem.go, resolve.go and space.go find a file's file system, real path and free space.
//   - reserve.go sets space aside for recovering from a full disk.
//   - replace.go replaces small files atomically, also on Windows.
//   - advice.go selects the text of a message by operating system.
//   - footprint.go measures the resource usage of a process.
//   - option.go applies defaults to options.
//   - synctest.go detects and leaves a testing/synctest bubble.
//
// # Ownership
//
// The owner of app.db is the process that holds an OS lock on app.db.lock. The kernel releases the
// lock however the process ends, so a successor can start at once. No lease is needed, because an
// SQLite file is used on only one machine. app.db.owner describes the owner. A killed owner leaves
// that file behind, so it is trusted only while the lock is held.
//
// SQLite derives the name of the write-ahead log from the database's name. If a file is opened
// under two names (through a hard link, or a container that mounts only the file), it gets two
// write-ahead logs and is damaged. So the owner also locks one byte of app.db itself, chosen by the
// name, and refuses a file on which another name's byte is locked.
//
// # Invariants and their tests
//
//  1. A database has at most one Lock, even if it is reached through a symbolic or hard link
//     (TestSecondOwner, TestSymlink, TestHardLink).
//  2. A new owner can start as soon as the old one is killed (TestSuccessorOfKilled).
//  3. Checking for an owner never prevents a process from becoming the owner
//     (TestOwnerOfDoesNotBlockOwn).
//
// The lock file is never removed. Otherwise two processes could each lock a different file with
// the same name.
package platform
