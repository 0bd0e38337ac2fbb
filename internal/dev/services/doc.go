// Package services tests and measures services that subscribe to each other. It has only tests.
//
// A shop of three services records each effect as a row without a unique key, so that a doubled effect
// shows. ledger_test.go runs the shop on a NATS cluster through random faults, and powercut_test.go cuts
// its power. connections_test.go puts each kind of connection to NATS into the same bad situations.
//
// The benchmarks compare a subscription with a mirror and with a hand-written inbox:
//
//	go test -run - -bench . -benchtime 1x ./internal/dev/services
package services
