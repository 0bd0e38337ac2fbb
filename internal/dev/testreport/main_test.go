package main

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestReport(t *testing.T) {
	ofTest := func(action, output string) event {
		return event{Action: action, Package: "shop", Test: "TestPay/v1.0", Output: output}
	}
	skipKind := func(kind string) event {
		e := ofTest("attr", "")
		e.Key, e.Value = testkit.SkipAttr, kind
		return e
	}
	const message = "    pay_test.go:7: no card\n"
	logged, skipped := ofTest("output", message), ofTest("skip", "")
	packageFailed := event{Action: "fail", Package: "shop"}

	for name, c := range map[string]struct {
		events                                []event
		wantOut, wantRootTests, wantNotTested string
	}{
		"a passed test is silent":    {events: []event{logged, ofTest("pass", ""), packageFailed}},
		"a failed test is printed":   {events: []event{logged, ofTest("fail", ""), packageFailed}, wantOut: message},
		"a crashed test is printed":  {events: []event{logged, packageFailed}, wantOut: message},
		"a build error is printed":   {events: []event{{Action: "build-output", Output: message}}, wantOut: message},
		"an expected skip is silent": {events: []event{skipKind(testkit.SkipExpected), logged, skipped}},
		"another skip is listed": {
			events:        []event{logged, skipped},
			wantNotTested: "NOT TESTED: shop TestPay/v1.0: no card\n",
		},
		"a test for root gets a pattern": {
			events:        []event{skipKind(testkit.SkipNeedsRoot), logged, skipped},
			wantRootTests: `shop ^TestPay$/^v1\.0$` + "\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var in, out, rootTests, notTested bytes.Buffer
			for _, e := range c.events {
				require.NoError(t, json.NewEncoder(&in).Encode(e))
			}

			r := report{out: &out, rootTests: &rootTests, notTested: &notTested}
			require.NoError(t, r.read(&in))

			require.Equal(t, c.wantOut, out.String())
			require.Equal(t, c.wantRootTests, rootTests.String())
			require.Equal(t, c.wantNotTested, notTested.String())
		})
	}
}
