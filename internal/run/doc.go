// Package run is `outlog run`: a node that runs alongside an application in any language. It
// imports events from the application's SQLite file and delivers them to the targets in
// outlog.yaml.
//
//	app.db ─► intake ─► log ─► a consumer for each target ─► webhook, command or worker
//
// Package settings reads the configuration, and config.go checks its settings against each other.
// run.go connects the parts, and hands them to package service. sources.go handles the
// application's files, and reload.go changes the targets.
//
// With `outlog run -- COMMAND`, the application is outlog's child process. application.go starts
// the child, and waiting.go restarts the service while the child keeps running.
//
// A recovery replaces a damaged log with a new log, which imports the application's rows again.
// recover.go has the steps, and on_damage.go decides whether outlog may take them automatically.
//
// # Invariants, each with its test
//
//  1. A configuration is applied completely or not at all, also at a reload (TestReload).
//  2. Targets are registered before the first event is accepted, so that those of the first
//     start begin with the oldest event (TestFirstTargetsBeginWithTheOldestEvent).
package run
