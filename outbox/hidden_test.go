package outbox_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

type money struct{ cents int }

type printedMoney struct{ cents int }

func (*printedMoney) MarshalText() ([]byte, error) { return []byte("some"), nil }

type treeNode struct {
	*treeNode
	Labels map[string]string
}

func TestAppendRefusesHiddenValues(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	tryAppend := func(data any) error {
		_, err := f.tryAppend(t, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: data})
		return err
	}

	for name, data := range map[string]any{
		"the payload":                        money{5},
		"a field":                            struct{ Total *money }{&money{5}},
		"an element":                         map[string][]any{"lines": {1, money{5}}},
		"an error":                           struct{ Cause error }{errors.New("declined")},
		"a marshaller that is not reachable": struct{ Total printedMoney }{printedMoney{5}},
	} {
		t.Run("refuses "+name, func(t *testing.T) {
			err := tryAppend(data)

			require.ErrorAs(t, err, new(*outbox.InvalidEventError))
			require.ErrorContains(t, err, "would be stored as {}; export its fields")
		})
	}

	type customerRef struct{ ID int }
	type orderRef struct{ ID int }
	t.Run("refuses embedded structs that cancel out", func(t *testing.T) {
		err := tryAppend([]struct {
			customerRef
			*orderRef
		}{{customerRef: customerRef{7}}})

		require.ErrorContains(t, err, "would be stored as {}; several of its embedded structs have the field ID")
	})
	type taggedRefs struct {
		customerRef `json:"customer"`
		orderRef    `json:"order"`
		Options     struct{}
	}

	type cart struct {
		sync.Mutex
		Total  printedMoney
		At     time.Time
		Cached money `json:"-"`
		Zero   money
	}
	locked := &cart{Total: printedMoney{5}, At: time.Now(), Cached: money{5}}
	locked.Lock()
	cycle := &treeNode{Labels: map[string]string{}}
	cycle.treeNode = cycle

	for name, data := range map[string]any{
		"an empty struct":                   struct{}{},
		"embedded structs with tags":        taggedRefs{customerRef: customerRef{7}},
		"fields that lose nothing":          locked,
		"a cycle that is not being encoded": cycle,
	} {
		t.Run("accepts "+name, func(t *testing.T) { require.NoError(t, tryAppend(data)) })
	}
}
