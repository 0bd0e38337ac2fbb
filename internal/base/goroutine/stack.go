//go:build !(amd64 || arm64 || 386 || arm)

package goroutine

import (
	"bytes"
	"runtime"
	"strconv"
)

// current returns the number in the header of a stack trace, "goroutine 17 [running]:". That takes microseconds.
func current() uintptr {
	var header [64]byte
	fields := bytes.Fields(header[:runtime.Stack(header[:], false)])
	number, _ := strconv.ParseUint(string(fields[1]), 10, 64)
	return uintptr(number)
}
