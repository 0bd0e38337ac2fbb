package testkit

import (
	"flag"
	"runtime"
	"strconv"
)

// Overlap lets more parallel tests run at once than a small machine has processors. TestMain calls it
// in a package whose tests mostly wait. The flag -parallel still wins.
func Overlap() {
	_ = flag.Set("test.parallel", strconv.Itoa(max(6, runtime.GOMAXPROCS(0)))) // every test program has that flag
}
