// Package simulation tests `outlog run` from outside, through random lives of a deployment.
//
// A life is a seeded sequence of what people and machines do around the service: commits and
// rollbacks, failing receivers, kills, reloads, backups, restores, a deleted data directory, a
// moved folder, overlapping releases, and in every second life tenants that come, go and are copied.
// The test keeps its own ledger of committed rows, and compares it with what the
// receivers got and with the application's files. The lives of configuration_test.go change the
// targets, their filters and the list of files instead, those of order_test.go have an operator steer
// one target during backlogs, workers_test.go adds the real clients, and year_test.go compresses a year of one service.
//
// To add a step, add a method and a line to steps in steps_test.go. To repeat a life:
//
//	go test ./internal/dev/simulation -run 'TestDeploymentLives/life_7$' -lives 8 -v
package simulation
