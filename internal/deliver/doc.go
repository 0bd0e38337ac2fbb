// Package deliver hands events to programs outside the process: a webhook
// (webhook.go), a command (command.go), or workers that ask for them (pull.go).
//
// Each target is a function that the handler of a consumer calls with one event. It
// returns nil once the other side has accepted the event, and otherwise an error
// that tells the consumer what to do: try again, wait, or give up.
//
// # Invariants, each with its guard
//
//  1. All targets get the same document for an event, the one that
//     `outlog events --json` shows (TestDocument).
//  2. Every webhook is signed by the Standard Webhooks specification, with each
//     secret of its target (TestWebhookIsAcceptedByTheOfficialLibrary).
//  3. A webhook connects only to addresses that the operator chose: the address
//     is checked when connecting (TestGuard).
//  4. The receiver's answer is kept with the attempt, and never reaches the
//     first line of an error, which is logged (TestWebhookAnswers).
package deliver
