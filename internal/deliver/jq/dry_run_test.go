package jq

import (
	"encoding/json"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/internal/dev/testkit"
)

// cycle yields n events that repeat some, each written as its type, a space and its payload.
func cycle(n int, events ...string) iter.Seq[document.Event] {
	return func(yield func(document.Event) bool) {
		for i := range n {
			eventType, payload, _ := strings.Cut(events[i%len(events)], " ")
			if !yield(document.Event{Type: eventType, AggregateID: "42", Body: document.Body{Payload: json.RawMessage(payload)}}) {
				return
			}
		}
	}
}

func tryWhen(t *testing.T, when string, events iter.Seq[document.Event]) DryRunResult {
	t.Helper()
	trial, err := DryRunWhen(when, events, time.Now().Add(testkit.Limit))
	require.NoError(t, err, when)
	return trial
}

var shopEvents = []string{
	`Placed {"status":"paid","total":700,"price":"12.50","id":5,"code":404,"coupon":"hunter2","items":[{"sku":"a","qty":2}],"note":null}`,
	`Placed {"status":"draft","total":7,"price":"900.00","id":"5","code":"n/a","items":[{"sku":"b","qty":"3"},{"sku":"c"}],"note":null}`,
	`Invoice {"status":"open","total":"hunter2","price":"1","id":"7","code":200,"items":[]}`,
}

// TestDryRunWarnings: a mistake gets one doubt, and a correct filter none. The trial passes the same events
// as a delivery.
func TestDryRunWarnings(t *testing.T) {
	const missing, none = "it reads ", "it passes none of the recent events"
	for when, want := range map[string]string{
		`.payload.staus == "hunter2"`:                    missing + ".payload.staus,",
		`.payload.staus != "draft"`:                      missing + ".payload.staus,",
		`.status == "paid"`:                              missing + ".status,",
		`.paylod.status == "paid"`:                       missing + ".paylod,",
		`.payload["sta tus"] | not`:                      missing + `.payload."sta tus",`,
		`.payload | .staus == "paid"`:                    missing + ".staus,",
		`.payload as $p | $p.staus`:                      missing + ".staus,",
		`any(.payload.items[]; .skew == "a")`:            missing + ".skew,",
		`.payload.items[].skew == "a"`:                   missing + ".payload.items[].skew,",
		`.payload.status == "paid" or .payload.vip`:      missing + ".payload.vip,",
		`.payload.coupon // .payload.vocher`:             missing + ".payload.vocher,",
		`def paid: .payload.staus == "paid"; paid`:       missing + ".payload.staus,",
		`.payload.status == "Paid"`:                      none + ";",
		`.type == "Refund" and .payload.reason == "bad"`: none + ";",
		`.payload.status | tonumber > 1`:                 none + ", and fails",

		`.payload.status == "paid"`:                                    "",
		`(.payload.price | tonumber) > 500`:                            "",
		`(.payload.total | tonumber? // 0) > 500`:                      "",
		`.type == "Placed" and .payload.total > 500`:                   "",
		`.payload.total > 500 and .type == "Placed"`:                   "",
		`if .type == "Placed" then .payload.total > 500 else true end`: "",
		`select(.type == "Placed") | .payload.total > 500`:             "",
		`.payload.total | numbers > 500`:                               "",
		`.payload.total | type == "number" and . > 500`:                "",
		`.payload.id == 5 or .payload.id == "5"`:                       "",
		`.payload.code == 404`:                                         "",
		`.payload.coupon != null`:                                      "",
		`.payload.status == "paid" or .payload.coupon != null`:         "",
		`.payload.note == null`:                                        "",
		`.payload.note.text != "test"`:                                 "",
		`(.payload.test // false) | not`:                               "",
		`.payload.test? != true`:                                       "",
		`(try .payload.test catch false) | not`:                        "",
		`.payload | (has("test") and .test) | not`:                     "",
		`any(.payload.items[]; .sku == "a")`:                           "",
		`.payload.items | map(.qty // 0 | tonumber) | add > 2`:         "",
		`.payload.items[0].sku == "a"`:                                 "",
		`.payload[.payload | keys | last] == 700`:                      "",
		`del(.payload.items[].qty) | .payload.items[0] == {sku: "a"}`:  "",
		`[path(.payload.status)] == [["payload", "status"]]`:           "",
		`"\(.type)/\(.payload.status)" == "Placed/paid"`:               "",
		`reduce .payload.items[] as {$sku} (0; . + 1) | -. < -1`:       "",
	} {
		trial := tryWhen(t, when, cycle(90, shopEvents...))
		if want == "" {
			require.Empty(t, trial.Warnings, when)
		} else {
			require.Len(t, trial.Warnings, 1, when)
			require.Contains(t, trial.Warnings[0], want, when)
			require.NotContains(t, trial.Warnings[0], "hunter2", when)
		}
		plain, err := CompileFilter(when)
		require.NoError(t, err)
		delivery := DryRunResult{Warnings: trial.Warnings, MissingPaths: trial.MissingPaths}
		for e := range cycle(90, shopEvents...) {
			body, err := json.Marshal(e)
			require.NoError(t, err)
			delivery.Tried++
			input, err := decode(body)
			require.NoError(t, err)
			if passed, err := plain.Accepts(input); err != nil {
				delivery.Failed++
			} else if passed {
				delivery.Passed++
			}
		}
		require.Equal(t, delivery, trial, when)
	}
}

func TestWarningsNeedEnoughEvents(t *testing.T) {
	for _, when := range []string{`.payload.staus == "paid"`, `.payload.status == "Paid"`, `any(.payload.items[]; .skew)`} {
		require.Empty(t, tryWhen(t, when, cycle(minEventsForWarning-1, shopEvents[1])).Warnings, when)
		require.Len(t, tryWhen(t, when, cycle(minEventsForWarning, shopEvents[1])).Warnings, 1, when)
	}
}

func TestDryRunIsBounded(t *testing.T) {
	require.EqualValues(t, maxDryRunEvents, tryWhen(t, `true`, cycle(2*maxDryRunEvents, `A {}`)).Tried)
	require.EqualValues(t, 32, tryWhen(t, `true`, cycle(40, `A "`+strings.Repeat("x", 1<<20)+`"`)).Tried)
	trial, err := DryRunWhen(`last(repeat(1))`, cycle(minEventsForWarning, `A {}`), time.Now().Add(time.Millisecond))
	require.NoError(t, err)
	require.Zero(t, trial, "an evaluation that the deadline ends is no failure")
}

func TestAssignment(t *testing.T) {
	for _, operator := range []string{"=", "|=", "+=", "-=", "*=", "/=", "%=", "//="} {
		for _, form := range []string{`.a OP 1`, `.b == 1 and (.a OP 1)`, `any(.items[]; .a OP 1)`, `def f: .a OP 1; f`, `if .b then 1 elif .a OP 1 then 2 end`, `"\(.a OP 1)"`} {
			when := strings.Replace(form, "OP", operator, 1)
			require.Equal(t, operator, FindAssignment(when), when)
		}
	}
	for _, when := range []string{``, `.a == 1`, `.a != 1 and .b >= 2 or .c <= 3`, `.a == "b = c"`, `.a // 1 # .a = 1`, `.a as $a | $a`, `.a = `} {
		require.Empty(t, FindAssignment(when), when)
	}
}

func TestDryRunNoticesConvertedValues(t *testing.T) {
	const order = `Placed {"flag": 0, "on": 1, "paid": false, "net": "19.99", "tax": "3.80", "name": "Ada"}`

	for when, want := range map[string]bool{
		`.payload.flag`:                                 true,
		`.payload.on == true`:                           true,
		`.payload.net + .payload.tax > 20`:              true,
		`[.payload.net, .payload.tax] | max == "19.99"`: true,
		`.payload.on and .payload.flag == 0`:            false,
		`.payload.paid or .payload.net > 10`:            false,
		`.payload.flag and .payload.flag < 5`:           false,
		`[.payload.name, .payload.net] | max == "Ada"`:  false,
	} {
		result, err := DryRunWhen(when, cycle(1, order), time.Now().Add(time.Minute))

		require.NoError(t, err)
		require.Equal(t, want, result.MeetsConvertedValue, when)
	}
}
