// Package deliver sends events to programs outside the process.
//
// A kind of target is a package that implements kind.Target: webhook, command, pull and mqtt.
// Code outside those packages does not branch on the kind. A Spec adds the settings that all
// kinds share, and a Set runs each Spec as a consumer of a node. Start reading at kind/target.go.
//
// # Invariants, and the tests that guard them
//
//  1. All targets get the same document for an event, the one that
//     `outlog events --json` shows (TestDocument).
//  2. Every webhook is signed by the Standard Webhooks specification, with each
//     secret of its target (TestWebhookIsAcceptedByTheOfficialLibrary).
//  3. A target connects only to addresses that the operator chose: the address
//     is checked when connecting (TestGuardAllowsOnlyChosenAddresses).
//  4. The receiver's response is kept with the attempt, but never reaches the
//     first line of an error, which is logged (TestWebhookResponses).
//  5. Known secrets are masked before a response leaves this package
//     (TestNoPartOfASecretIsKept).
//  6. An event changes nothing in a URL, a header or a topic but its own placeholders
//     (TestPlaceholdersKeepTheirPlace).
//  7. A reload neither interrupts nor repeats an attempt (TestRandomReloads), and a
//     rejected reload changes nothing (TestRefusedReloadChangesNothing).
package deliver
