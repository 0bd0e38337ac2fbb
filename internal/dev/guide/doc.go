// Package guide has only tests. They follow the README and docs/guide as a reader would, and compare
// what each command prints with the page. One more makes the manual's picture.
package guide
