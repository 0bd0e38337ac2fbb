import django.db.models.functions.datetime
from django.db import migrations, models


class Migration(migrations.Migration):

    initial = True

    dependencies = [
    ]

    operations = [
        migrations.CreateModel(
            name='Order',
            fields=[
                ('id', models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name='ID')),
                ('customer', models.TextField()),
                ('qty', models.IntegerField()),
            ],
        ),
        migrations.CreateModel(
            name='Outbox',
            fields=[
                ('id', models.BigAutoField(primary_key=True, serialize=False)),
                ('aggregate_type', models.TextField()),
                ('aggregate_id', models.TextField()),
                ('type', models.TextField()),
                ('payload', models.TextField()),
                ('headers', models.TextField(blank=True, null=True)),
                ('event_id', models.TextField(db_default=models.Func(models.Func(models.Func(models.Value(16), function='randomblob'), function='hex'), function='lower'), editable=False, null=True)),
                ('created_at', models.DateTimeField(db_default=django.db.models.functions.datetime.Now(), editable=False, null=True)),
            ],
            options={
                'db_table': 'outbox',
            },
        ),
    ]
