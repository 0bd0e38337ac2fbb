// Testreport reads the output of `go test -json`, and prints the packages' results and the output
// of failed tests. For .ci/run, it also appends the skipped tests to files in a directory:
//
//	root-tests   the package and a -run pattern of each test that needs root
//	not-tested   the other tests with their reasons, unless testkit.RunsElsewhere skipped them
//
// Usage:
//
//	go test -json ./... | testreport DIR
//
// Only the exit status of go test says whether the tests have passed.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"outlog/internal/dev/testkit"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: go test -json ./... | testreport DIR")
	}

	r := report{out: os.Stdout, rootTests: openList("root-tests"), notTested: openList("not-tested")}
	if err := r.read(os.Stdin); err != nil {
		log.Fatal(err)
	}
}

func openList(name string) *os.File {
	file, err := os.OpenFile(filepath.Join(os.Args[1], name), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		log.Fatal(err)
	}
	return file
}

// event is a line of `go test -json`. Test is empty if it concerns the whole package.
type event struct{ Action, Package, Test, Output, Key, Value string }

// runningTest is a test without a result so far.
type runningTest struct {
	pkg, name string
	output    strings.Builder
	skipKind  string // the value of testkit.SkipAttr
}

type report struct {
	out, rootTests, notTested io.Writer
	running                   []*runningTest
}

func (r *report) read(in io.Reader) error {
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 64<<20)
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			e = event{Output: lines.Text() + "\n"} // The go command reports some failures as plain text.
		}

		if e.Test == "" {
			r.addPackageEvent(e)
		} else {
			r.addTestEvent(e)
		}
	}
	return lines.Err()
}

func (r *report) addPackageEvent(e event) {
	if e.Output != "PASS\n" {
		fmt.Fprint(r.out, e.Output)
	}
	if e.Action != "fail" {
		return
	}

	// After a crash or a time-out, the cause is in the output of a test that never ended.
	for _, test := range r.running {
		if test.pkg == e.Package {
			fmt.Fprint(r.out, test.output.String())
		}
	}
}

func (r *report) addTestEvent(e event) {
	isSameTest := func(test *runningTest) bool { return test.pkg == e.Package && test.name == e.Test }
	if !slices.ContainsFunc(r.running, isSameTest) {
		r.running = append(r.running, &runningTest{pkg: e.Package, name: e.Test})
	}
	test := r.running[slices.IndexFunc(r.running, isSameTest)]

	switch e.Action {
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") {
			test.output.WriteString(e.Output)
		}
	case "attr":
		if e.Key == testkit.SkipAttr {
			test.skipKind = e.Value
		}
	case "fail":
		fmt.Fprint(r.out, test.output.String())
	case "skip":
		r.listSkipped(test)
	}

	if e.Action == "pass" || e.Action == "fail" || e.Action == "skip" {
		r.running = slices.DeleteFunc(r.running, isSameTest)
	}
}

// logLine matches the first line of a message that a test has logged.
var logLine = regexp.MustCompile(`\.go:\d+: (.+)`)

func (r *report) listSkipped(test *runningTest) {
	if test.skipKind == testkit.SkipExpected {
		return
	}
	if test.skipKind == testkit.SkipNeedsRoot {
		fmt.Fprintf(r.rootTests, "%s ^%s$\n", test.pkg, strings.ReplaceAll(regexp.QuoteMeta(test.name), "/", "$/^"))
		return
	}

	var messages []string
	for _, match := range logLine.FindAllStringSubmatch(test.output.String(), -1) {
		messages = append(messages, match[1])
	}
	fmt.Fprintf(r.notTested, "NOT TESTED: %s %s: %s\n", test.pkg, test.name, strings.Join(messages, "; "))
}
