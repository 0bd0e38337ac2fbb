// Package notify reports a node's health to the outside: notifications to a Recipient, and
// heartbeats to a Monitor. Package rules decides when either is due.
//
// # Invariants, each with its test
//
//  1. A restart neither repeats nor loses a message, because the log records which messages were
//     sent (TestNotify).
//  2. A message that cannot be sent becomes a health reason itself (TestFailedNotificationShows).
//  3. A service that exits because it has lost its log tries once to send an alarm
//     (TestLastAlarm).
package notify
