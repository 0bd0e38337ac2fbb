# A program with ActiveRecord, and the migration that `outlog init --for rails` prints.
#
# Arguments: the database, and the file with the migration. Inserts two events by the ORM.
require "active_record"
require "stringio"

database, migration = ARGV
known = ActiveRecord.version >= Gem::Version.new("7.0")
text = File.read(migration)
text.sub!("Migration[7.0]", "Migration[6.1]") unless known
Dir.mkdir("migrate")
File.write("migrate/20260101000000_create_outbox.rb", text)
ActiveRecord::Migration.verbose = false

def connect(database)
  ActiveRecord::Base.establish_connection(adapter: "sqlite3", database: database)
end

def dump
  out = StringIO.new
  ActiveRecord::SchemaDumper.dump(ActiveRecord.version >= Gem::Version.new("7.2") ? ActiveRecord::Base.connection_pool : ActiveRecord::Base.connection, out)
  out.string
end

def columns
  ActiveRecord::Base.connection.select_rows("SELECT name, type, \"notnull\", dflt_value, pk FROM pragma_table_info('outbox')")
end

connect(database)
arguments = ["migrate"]
arguments << ActiveRecord::SchemaMigration unless ActiveRecord.version >= Gem::Version.new("7.1")
ActiveRecord::MigrationContext.new(*arguments).migrate
if known # before 7.0, schema.rb has a default's text in the place of its function
  migrated, schema = columns, dump
  connect("test.db")
  eval(schema)
  raise "schema.rb makes another table: #{schema}" unless columns == migrated && dump == schema
  connect(database)
end

class Outbox < ActiveRecord::Base
  self.table_name = "outbox"
  self.inheritance_column = nil
end

ActiveRecord::Base.transaction do
  [1, 2].each { |n| Outbox.create!(aggregate_type: "order", aggregate_id: 5, type: "OrderPlaced", payload: "{\"n\": #{n}}") }
end
