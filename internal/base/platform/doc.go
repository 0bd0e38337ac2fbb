// Package platform is what the other packages need from the operating system and Go's runtime.
//
//   - lock.go makes one process the owner of a database.
//   - filesystem.go, resolve.go and space.go say what a file is on, where it is, and how much
//     room is left; reserve.go keeps room for a full disk.
//   - replace.go replaces small files, also where an open file cannot be renamed.
//   - advice.go chooses the text that names this system's commands.
//   - footprint.go measures a process.
//   - option.go gives options their defaults.
//   - synctest.go says whether a test's time is virtual.
//
// # Ownership
//
// Ownership of app.db is an OS lock on app.db.lock, held for life. The kernel
// releases it when the process ends, however it ends, so a successor starts at
// once. A lease is not needed, because a SQLite file has one machine. app.db.owner
// names the owner. That file outlives a killed owner, so it is believed only while the
// lock is held.
//
// SQLite keeps the write-ahead log beside the name that it was given: two names of one
// file (a hard link, a container that mounts the file alone) are two logs, and a
// damaged database. So an owner also locks a byte of app.db itself that stands for
// the name, and refuses a file that is locked for another one.
//
// # Invariants, each with its guard
//
//  1. At most one Lock per database exists, also when it is reached through a
//     symbolic or hard link (TestSecondOwner, TestSymlink, TestHardLink).
//  2. A killed owner is succeeded at once (TestSuccessorOfKilled).
//  3. Looking whether there is an owner never keeps one from starting
//     (TestOwnerOfDoesNotBlockOwn).
//
// The lock file is never removed: two processes would lock two files of the
// same name.
package platform
