package released

import (
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
)

func TestPaymentsSurviveTheUpgrade(t *testing.T) {
	const selectResults = `SELECT consumer || ' ' || name FROM handled WHERE consumer IN ('paid', 'unpaid') ORDER BY 1`
	const countSettled = `SELECT count(*) FROM outbox WHERE type = 'Settled'`

	eachVersionWith(t, "payments", func(t *testing.T, version string) {
		original := readOriginalState(t, version, "payments")
		p := &upgradedProgram{T: t}
		p.node, _ = run(t, node.Options{Dir: unpack(t, version, "payments"), Now: original.clock.now}, func(o node.Options) (*node.Node, error) {
			return OpenPayments(t.Context(), o, "payer", func(string) error { return nil })
		})
		require.Equal(t, []string{"paid paid-2", "paid paid-3", "unpaid dead-1", "unpaid deadToo-1"}, p.texts(selectResults))
		require.Equal(t, []string{"payer dead-1", "payer deadToo-1"}, p.texts(heldEvents))
		require.Equal(t, 4, query[int](t, p.node, countSettled))

		require.NoError(t, manage.Reset(t.Context(), p.node, "payer", consumer.ResetRequest{To: "beginning", Force: true}))
		p.requireEventually(selectResults, "paid dead-1", "paid deadToo-1", "paid paid-2", "paid paid-3", "paid postponed-1")

		// The postponed charge had no receipt. Neither had the two dead ones, if a receipt says that it is their reaction's.
		wantSettled := 5
		if query[bool](t, p.node, `SELECT count(*) > 0 FROM outlog_receipts WHERE appender = 'reaction'`) {
			wantSettled = 7
		}
		require.Equal(t, wantSettled, query[int](t, p.node, countSettled))
		requireWhole(t, p.node, original)
	})
}

func TestMovedTypeSurvivesTheUpgrade(t *testing.T) {
	testkit.OnlyInCI(t)
	eachVersionWith(t, "moves", func(t *testing.T, version string) {
		receiver := NewReceiver(t, nil /* failures */)
		in := currentInstallation(t, unpack(t, version, "moves")).Sending(receiver)
		stayInPlace(t, in)
		keepRemindersPending(in)
		in.Do("resume erp")

		in.Write("outlog.yaml", MoveReleases[0])
		service := in.Start("run")
		in.Until("the backlog has moved back", receiver.Has("crm", "waiting-1"))
		in.Do("retry --target crm")
		in.Do("retry " + reminderOf(in, "reminder"))
		in.Until("the rest has arrived", receiver.Has("crm", "dead-2", "reminder-1"))
		service.Stop()

		require.ElementsMatch(t, []string{"waiting-1", "dead-1", "dead-2", "reminder-1"}, namesAt(receiver, "crm"))
		require.Empty(t, namesAt(receiver, "erp"))
		in.Do("verify")
	})
}

func TestReplicaSurvivesTheUpgrade(t *testing.T) {
	// continueIn delivers the waiting event and a new one.
	continueIn := func(in Installation, receiver *Receiver, secret string) {
		service := in.Start("run")
		in.Do("resume crm")
		in.Emit("OrderPlaced", "new-1")
		in.Until("both events have arrived", receiver.Has("crm", "waiting-1", "new-1"))
		service.Stop()

		require.ElementsMatch(in.T, []string{"waiting-1", "new-1"}, namesAt(receiver, "crm"))
		require.Equal(in.T, secret, in.Do("secret crm"))
	}

	eachVersionWith(t, "replica", func(t *testing.T, version string) {
		for name, isMachineLost := range map[string]bool{"it is continued": false, "it is restored": true} {
			t.Run(name, func(t *testing.T) {
				receiver := NewReceiver(t, nil /* failures */)
				in := currentInstallation(t, unpack(t, version, "replica")).Sending(receiver)
				bucket := "file://" + in.Dir + "/bucket"
				secret, err := os.ReadFile(filepath.Join(in.Dir, "crm.secret"))
				require.NoError(t, err)

				config := ReplicaConfig(in.Dir)
				if isMachineLost {
					in.Dir = t.TempDir()
				}
				in.Write("outlog.yaml", config)
				if isMachineLost {
					in.Do("restore --yes " + bucket)
				} else {
					keepReplicaInPlace(t, in, bucket)
				}
				continueIn(in, receiver, string(secret))

				in.Do("restore --to trial " + bucket)
			})
		}
	})
}

// keepReplicaInPlace renames the folder of the replica's state, whose name is a hash of an address that differs here.
func keepReplicaInPlace(t *testing.T, in Installation, address string) {
	folders, err := filepath.Glob(filepath.Join(in.Dir, logFile+".replica", "*"))
	require.NoError(t, err)
	require.Len(t, folders, 1)

	sum := sha256.Sum256([]byte(address))
	require.NoError(t, os.Rename(folders[0], filepath.Join(filepath.Dir(folders[0]), hex.EncodeToString(sum[:4]))))
}
