// Package run is `outlog run`: a node beside an application in any language. It takes
// events from the application's SQLite file and delivers them to the targets that
// outlog.yaml names.
//
//	app.db ─► intake ─► log ─► a consumer for each target ─► webhook, command or worker
//
// parse.go reads the file, config.go and targets.go say what is in it, run.go puts the
// parts together, and reload.go changes the targets while it runs. notify.go tells people
// when health changes.
//
// # Invariants, each with its guard
//
//  1. A configuration is used whole or not at all, also when it is read again
//     (TestReload).
//  2. Every error in it has file, line and column (TestConfigErrors).
//  3. The file holds no secrets: it says where they are (TestConfigErrors).
//  4. Targets are registered before the first event comes in, so that those of the
//     first start begin with the oldest one (TestFirstTargetsBeginWithTheOldestEvent).
package run
