// Package notify reports a node's health to the outside: notifications to a Recipient, and heartbeats
// to a Monitor. Package rules decides when either is due.
//
// # Invariants, each with its test
//
//  1. A restart repeats no message and forgets none, because the log has what was told (TestNotify).
//  2. A message that cannot be sent is a health reason itself (TestFailedNotificationShows).
//  3. A service that exits because it has lost its log tries once to send an alarm (TestLastAlarm).
package notify
