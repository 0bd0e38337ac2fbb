// Package serviceclient lets a command communicate with the service that runs on a log. There
// are five channels:
//
//  1. The lock (lock.go) says whether a service is running, and gives its pid and address. It
//     works even if the service hangs, so the other channels check it first.
//  2. The tables (tables.go) carry every durable change, such as a pause, a retry or a request
//     for a reset. A running service notices the change, and a stopped service finds it at its
//     next start. Package admin has the statements.
//  3. The waiting file asks the service to interrupt a handler, when such a change has waited a
//     second for the database. The engine reads this file, so its code is in a lower layer: see
//     platform.RequestInterrupt, which the actions of package admin call.
//  4. HTTP (http.go, status.go) gives access to the state in the service's memory: its health,
//     its stream and its latest statistics. It needs the service's token, if there is one.
//  5. The reload files (reload.go) make `outlog run` read its configuration again, and return
//     the result. They need no token, port or signal.
//
// If no service is running, a command that needs a node opens one temporarily (owner.go).
package serviceclient
