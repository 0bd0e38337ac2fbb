<?php
// A program with Laravel's database library, and the migration that
// `outlog init --for laravel` prints.
//
// Arguments: the database, and the file with the migration. Inserts two events.
require 'Illuminate/Database/autoload.php';

use Illuminate\Container\Container;
use Illuminate\Database\Capsule\Manager;
use Illuminate\Support\Facades\Facade;

[, $database, $migration] = $argv;
$app = new Container();
$manager = new Manager($app);
$manager->addConnection(['driver' => 'sqlite', 'database' => $database]);
$manager->setAsGlobal();
$app->instance('db', $manager->getDatabaseManager());
$app->bind('db.schema', fn () => $manager->getConnection()->getSchemaBuilder());
Facade::setFacadeApplication($app);

(require $migration)->up();
Manager::connection()->transaction(function () {
    foreach ([1, 2] as $n) {
        Manager::table('outbox')->insert(['aggregate_type' => 'order', 'aggregate_id' => 5, 'type' => 'OrderPlaced', 'payload' => "{\"n\": $n}"]);
    }
});
