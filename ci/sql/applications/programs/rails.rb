# Active Record migrates forwards, dumps the schema, runs models and migrates back.
require "active_record"
require "fileutils"

FileUtils.mkdir("migrate")
File.write("migrate/1_create_library.rb", <<~RUBY)
  class CreateLibrary < ActiveRecord::Migration[6.1]
    def change
      enable_extension "pgcrypto"
      enable_extension "citext"
      create_table :authors, id: :uuid, comment: "People" do |t|
        t.citext :email, null: false, index: { unique: true }
        t.inet :last_address
        t.timestamps
      end
      create_table :books do |t|
        t.references :author, type: :uuid, foreign_key: { on_delete: :cascade }
        t.string :title, limit: 80, comment: "As printed"
        t.string :tags, array: true, default: []
        t.jsonb :details, default: {}
        t.decimal :price, precision: 8, scale: 2
        t.daterange :on_sale
        t.interval :loan
        t.index :tags, using: :gin
        t.index "lower(title)", name: "books_title", where: "price > 0"
        t.check_constraint "price >= 0", name: "priced"
      end
    end
  end
RUBY
File.write("migrate/2_change_books.rb", <<~RUBY)
  class ChangeBooks < ActiveRecord::Migration[6.1]
    def change
      add_column :books, :lock_version, :integer, default: 0, null: false
      change_column_default :books, :price, from: nil, to: 1
      rename_column :books, :loan, :loan_period
      rename_table :books, :titles
      rename_table :titles, :books
    end
  end
RUBY

ActiveRecord::Base.establish_connection(ENV.fetch("DATABASE_URL"))
ActiveRecord::Migration.verbose = false
migrations = ActiveRecord::MigrationContext.new("migrate", ActiveRecord::SchemaMigration)
migrations.migrate
ActiveRecord::SchemaDumper.dump(ActiveRecord::Base.connection, $stdout)

class Author < ActiveRecord::Base
  has_many :books
end

class Book < ActiveRecord::Base
  belongs_to :author
end

author = Author.create!(email: "One@example.com", last_address: "10.0.0.1")
author.books.create!(title: "First", tags: %w[a b], details: { pages: 9 }, on_sale: Date.new(2020, 1, 1)..Date.new(2020, 2, 1), loan_period: 2.weeks)
Book.upsert_all([{ id: 1, title: "Revised", author_id: author.id }, { id: 5, title: "Second", author_id: author.id }])
Book.connection.reset_pk_sequence!("books")
Book.transaction { Book.lock.find(1).update!(price: 3) }
p author.books.create!(title: "Third").id
p Author.find_by!(email: "one@EXAMPLE.com").last_address
p Book.order(:id).pluck(:title, :tags, :details, :price, :on_sale, :loan_period, :lock_version)
p Book.joins(:author).where("? = ANY (tags)", "a").group(:email).count
begin
  Author.create!(email: "ONE@example.com")
rescue ActiveRecord::RecordNotUnique => e
  p e.class
end
Book.connection.disable_referential_integrity { Author.delete_all }
p Book.count
migrations.migrate(0)
p ActiveRecord::Base.connection.tables.sort
