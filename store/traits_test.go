package store

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTraits(t *testing.T) {
	locks := txChange{takesWriteLock: true}
	for name, c := range map[string]struct {
		want  statementTraits
		texts []string
	}{
		"query": {statementTraits{}, []string{
			"\n\t\tSELECT 1\n\t\tFROM outbox",
			"-- name: CountOrders :one\nSELECT count(*) FROM orders;\n",
			"\uFEFF/* delete; */SELECT(1); -- drop table t",
			`SELECT 'it''s; DELETE FROM t', "a;b", [c;d], replace(v, 'a', 'b') FROM t`,
			"WITH RECURSIVE n(i) AS (VALUES (1)), replace AS MATERIALIZED (SELECT (2)) SELECT :update FROM n",
			"VALUES (1)", "EXPLAIN QUERY PLAN DELETE FROM t", "", " ; /* open",
		}},
		"write": {statementTraits{writes: true, txChange: locks}, []string{
			"INSERT INTO readings (temperature, created_at, savepoint, rollback) VALUES (1, 2, 3, 4)",
			"-- name: Pay :one\nUPDATE\"t\"SET v = 'or rollback' WHERE a OR rollback RETURNING id;",
			"WITH old AS(SELECT 1)DELETE FROM t",
			"CREATE TABLE readings (temp REAL)",
			"CREATE TRIGGER a AFTER INSERT ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; DELETE FROM t; END;",
		}},
		"temporary object": {statementTraits{writes: true, createsTempObject: true, txChange: locks}, []string{
			"CREATE/**/TEMP TABLE a (b)", "create temporary view a as select 1", `CREATE TABLE IF NOT EXISTS "Temp" . a (b)`,
			"CREATE VIRTUAL TABLE temp.a USING fts5(b)", "CREATE TEMP TRIGGER a AFTER INSERT ON t BEGIN SELECT 1; END",
		}},
		"abort clause": {statementTraits{writes: true, hasAbortClause: true, txChange: locks}, []string{
			"INSERT OR/**/ROLLBACK INTO t VALUES (1)", "CREATE TABLE a (b UNIQUE ON CONFLICT ROLLBACK)",
			"CREATE TRIGGER a AFTER INSERT ON t BEGIN SELECT 1; SELECT RAISE(ROLLBACK, 'no'); END",
		}},
		"script": {statementTraits{isScript: true, writes: true, txChange: locks}, []string{
			"SELECT '--'; DELETE FROM t", "CREATE TRIGGER a AFTER INSERT ON t BEGIN SELECT 1; END; SELECT 1",
		}},
		"commit":           {statementTraits{writes: true, txChange: txChange{endsTx: true}}, []string{"COMMIT;", "END TRANSACTION"}},
		"partial rollback": {statementTraits{writes: true, rollsBack: true}, []string{"ROLLBACK TO SAVEPOINT a"}},
		"unknown effect":   {statementTraits{writes: true, txChange: txChange{mayTakeWriteLock: true}}, []string{"ANALYZE", "WITH ("}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, text := range c.texts {
				require.Equal(t, c.want, traitsOf(text), text)
			}
		})
	}
}
