// Package backups makes a node's regular backups, and describes them for `outlog restore`.
//
// A backup is a folder with the log and a manifest. Under `outlog run` it also has
// the application's files. README.md has the rules, and says what each kind of crash leaves behind.
//
//   - loop.go decides when to try, and reports a backup that is overdue.
//   - directory.go decides whether a backup is due, and rotation.go which ones to delete.
//   - write.go makes one backup; space.go and verify.go have the checks before and after the copy.
//   - by_hand.go gives the copy of `outlog backup` a manifest too.
//   - manifest.go and record.go are the stored formats, in the backup and next to the log.
package backups
