package outbox_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/event"
	"outlog/outbox"
	"outlog/store"
)

type (
	item struct {
		Line  int `json:",omitempty"`
		Cents int
	}
	itemWithCurrency struct {
		Line     int `json:",omitempty"`
		Cents    int
		Currency string `json:",omitempty"`
	}
	itemWithLine struct{ Line, Cents int }
	renamedItem  struct{ Index, Cents int }
	extendedItem struct {
		Index, Cents int
		Currency     string
	}
	basket[T any] struct{ Items []T }
	verdict       struct {
		Approved *bool `json:",omitempty"`
	}
)

func paid(data any) outbox.Event {
	return outbox.Event{AggregateType: "rental", AggregateID: "7", Type: "Paid", Data: data}
}

func paidWithHeader(data any, value string) outbox.Event {
	e := paid(data)
	e.Headers = map[string]string{"tenant": value}
	return e
}

// restart opens the log again, as a new release does.
func (f *logFixture) restart(t testing.TB) {
	var err error
	f.log, err = outbox.Open(t.Context(), f.db)
	require.NoError(t, err)
}

// outcomes appends each event in one call of a handler, and returns "new", "repeat" or "refused" for it.
func (f *logFixture) outcomes(t *testing.T, input outbox.Record, events ...outbox.Event) (outcomes []string) {
	ctx := outbox.WithInput(t.Context(), "billing", &input)
	for _, e := range events {
		appended, err := f.tryAppendContext(ctx, e)
		if errors.Is(err, outbox.ErrEventConflict) {
			outcomes = append(outcomes, "refused")
			continue
		}

		require.NoError(t, err)
		if appended[0].Repeat {
			outcomes = append(outcomes, "repeat")
		} else {
			outcomes = append(outcomes, "new")
		}
	}
	return outcomes
}

func TestEventOfAnotherRelease(t *testing.T) {
	type keys = map[string]int
	v1 := event.Define[item]("rental", "Paid")
	adds := event.Upgrade[item, itemWithCurrency](v1, 2, nil)
	fills := event.Upgrade(v1, 2, func(old item) (itemWithCurrency, error) { return itemWithCurrency{old.Line, old.Cents, "USD"}, nil })
	renames := event.Upgrade(v1, 2, func(old item) (renamedItem, error) { return renamedItem{old.Line, old.Cents}, nil })
	extends := event.Upgrade(v1, 2, func(old item) (extendedItem, error) { return extendedItem{old.Line, old.Cents, ""}, nil })
	first, inEuros := item{1, 5}, itemWithCurrency{1, 5, "EUR"}
	superseding, delayed, delayedInEuros := paid(first), paid(first), paid(inEuros)
	superseding.Supersedes = true
	delayed.NotBefore, delayedInEuros.NotBefore = time.Now().Add(time.Hour), time.Now().Add(2*time.Hour)

	for _, tc := range []struct {
		name          string
		before, after outbox.Event
		want          string
	}{
		{"new field", paid(first), paid(inEuros), "repeat"},
		{"new field in a list", paid(basket[item]{[]item{first}}), paid(basket[itemWithCurrency]{[]itemWithCurrency{inEuros}}), "repeat"},
		{"new field of a reminder", delayed, delayedInEuros, "repeat"},
		{"removed field", paid(inEuros), paid(first), "repeat"},
		{"removed omitempty", paid(item{0, 5}), paid(itemWithLine{0, 5}), "repeat"},
		{"new header", paid(5), paidWithHeader(5, "a"), "repeat"},
		{"version that adds a field", v1.Event("7", first), adds.Event("7", inEuros), "repeat"},
		{"rollback of that version", adds.Event("7", inEuros), v1.Event("7", first), "repeat"},
		{"version with a default", v1.Event("7", first), fills.Event("7", inEuros), "repeat"},

		{"next item", paid(first), paid(item{2, 5}), "new"},
		{"next item with a new field", paid(item{0, 5}), paid(inEuros), "new"},
		{"next item after an upgrade", v1.Event("7", item{0, 5}), renames.Event("7", renamedItem{1, 5}), "new"},
		{"next item after a rollback", adds.Event("7", inEuros), v1.Event("7", item{2, 5}), "new"},
		{"pointer that is now set", paid(verdict{}), paid(verdict{new(false)}), "new"},
		{"other key", paid(keys{"bell": 1}), paid(keys{"lamp": 1}), "new"},
		{"other value of a header", paidWithHeader(5, "a"), paidWithHeader(5, "b"), "new"},
		{"Supersedes", paid(first), superseding, "new"},

		{"rename without a version", paid(first), paid(renamedItem{1, 5}), "refused"},
		{"field that the upcaster cannot know", v1.Event("7", first), extends.Event("7", extendedItem{1, 5, "EUR"}), "refused"},
		{"rollback of an upcaster", renames.Event("7", renamedItem{1, 500}), v1.Event("7", first), "refused"},
		{"rename after a payload without fields", paid(keys{"Line": 1, "Cents": 5}), paid(renamedItem{1, 5}), "refused"},
		{"further key", paid(keys{"cents": 5}), paid(keys{"cents": 5, "fee": 1}), "refused"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f, input := newLogFixture(t, store.Options{Synchronous: "NORMAL"}), newInput()
			f.appendAsConsumer(t, "billing", input, tc.before)

			f.restart(t)

			require.Equal(t, []string{tc.want}, f.outcomes(t, input, tc.after))
		})
	}
}

func TestCallsAcrossReleases(t *testing.T) {
	// setUp returns a log in which an earlier release has appended events for an input.
	setUp := func(t *testing.T, events ...outbox.Event) (*logFixture, outbox.Record) {
		f, input := newLogFixture(t, store.Options{Synchronous: "NORMAL"}), newInput()
		f.appendAsConsumer(t, "billing", input, events...)
		f.restart(t)
		return f, input
	}
	plain, inEuros, inDollars := paid(item{1, 5}), paid(itemWithCurrency{1, 5, "EUR"}), paid(itemWithCurrency{1, 5, "USD"})

	t.Run("within one start, another form is another event", func(t *testing.T) {
		f, input := setUp(t)
		f.appendAsConsumer(t, "billing", input, plain)

		require.Equal(t, []string{"new"}, f.outcomes(t, input, inEuros))
	})

	t.Run("each earlier event stands for one", func(t *testing.T) {
		f, input := setUp(t, plain, plain)

		require.Equal(t, []string{"repeat", "repeat", "new"}, f.outcomes(t, input, inEuros, inEuros, inEuros))
		require.Equal(t, []string{"repeat", "repeat", "repeat"}, f.outcomes(t, input, inEuros, inEuros, inEuros))
	})

	t.Run("a second new form is refused until the first is repeated", func(t *testing.T) {
		f, input := setUp(t, plain)
		f.appendAsConsumer(t, "billing", input, inEuros)

		require.Equal(t, []string{"refused", "repeat", "new"}, f.outcomes(t, input, inDollars, inEuros, inDollars))
	})

	t.Run("a transaction may be tried again", func(t *testing.T) {
		f, input := setUp(t, plain)
		ctx := outbox.WithInput(t.Context(), "billing", &input)
		require.Error(t, f.db.Update(ctx, func(tx *store.Tx) error {
			_, err := f.log.Append(ctx, tx, inEuros)
			return errors.Join(err, errors.New("try again"))
		}))

		appended, err := f.tryAppendContext(ctx, inEuros)

		require.NoError(t, err)
		require.True(t, appended[0].Repeat)
	})

	t.Run("a pruned event with other fields is unclear", func(t *testing.T) {
		f, input := setUp(t, plain)
		f.pruneThrough(t, 1)

		require.Equal(t, []string{"refused", "new"}, f.outcomes(t, input, inEuros, paid(item{2, 5})))
	})

	t.Run("two types that a program has used together are unclear", func(t *testing.T) {
		f, input := setUp(t)
		f.append(t, inEuros)
		f.appendAsConsumer(t, "billing", input, plain)
		f.restart(t)

		require.Equal(t, []string{"refused"}, f.outcomes(t, input, inEuros))
	})

	t.Run("an event of a rolled back release has that release's fields", func(t *testing.T) {
		older := func() outbox.Event {
			type payment struct{ Cents int }
			return paid(payment{5})
		}
		type payment struct {
			Cents int
			Fee   int `json:",omitempty"`
		}
		f, input := setUp(t)
		f.append(t, older(), paid(payment{5, 1}))
		f.restart(t)
		f.appendAsConsumer(t, "billing", input, older())
		f.restart(t)

		require.Equal(t, []string{"repeat"}, f.outcomes(t, input, paid(payment{5, 1})))
	})
}

func TestFieldsAreRecordedOnce(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	for range 3 {
		f.append(t, paid(item{}), paid(&item{}), paid(map[string]int{}), paid(time.Now()), paid(itemWithLine{}))
		f.restart(t)
	}

	var rows string
	require.NoError(t, f.db.Reader().QueryRow(`SELECT group_concat(go_type || fields, ' ' ORDER BY id) FROM outlog_fields`).Scan(&rows))
	require.Equal(t,
		`outlog/outbox_test.item{"Cents":{},"Line":{"optional":true}} outlog/outbox_test.itemWithLine{"Cents":{},"Line":{}}`, rows)
}

// BenchmarkRepeatInAnotherForm shows that the cost of an item does not grow with their number.
func BenchmarkRepeatInAnotherForm(b *testing.B) {
	for _, count := range []int{500, 5000} {
		b.Run(fmt.Sprint(count, " items"), func(b *testing.B) {
			var before, after []outbox.Event
			for line := range count {
				before = append(before, paid(item{line, 5}))
				after = append(after, paid(itemWithCurrency{line, 5, "EUR"}))
			}
			f := newLogFixture(b, store.Options{Synchronous: "NORMAL"})

			for b.Loop() {
				b.StopTimer()
				input := newInput()
				_, err := f.tryAppendContext(outbox.WithInput(b.Context(), "billing", &input), before...)
				require.NoError(b, err)
				f.restart(b)
				b.StartTimer()

				appended, err := f.tryAppendContext(outbox.WithInput(b.Context(), "billing", &input), after...)
				require.NoError(b, err)
				require.True(b, appended[count-1].Repeat)
			}
			b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*count), "µs/item")
		})
	}
}
