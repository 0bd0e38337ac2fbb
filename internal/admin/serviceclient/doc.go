// Package serviceclient has the ways in which a command reaches the service that runs on a log. There are five:
//
//  1. The lock (lock.go) says whether a service runs, with its process and its address. It works
//     even if the service hangs, so the other ways begin with it.
//  2. The tables (tables.go) carry every change that must last, such as a pause, a retry or a
//     request for a reset. A running service notices the change, and any other finds it at its
//     next start. Package admin has the statements.
//  3. The waiting file asks the service to interrupt a handler, when such a change has waited a
//     second for the database. The engine reads this file, so its code lies below the engine: see
//     platform.RequestInterrupt, which the actions of package admin call.
//  4. HTTP (http.go, status.go) is for what only the process has: its health, its stream and
//     its latest statistics. It needs the service's token, if there is one.
//  5. The reload files (reload.go) make `outlog run` read its configuration again, and bring back
//     the result. They need no token, port or signal.
//
// If no service runs, a command that needs a node becomes the owner for a moment (owner.go).
package serviceclient
