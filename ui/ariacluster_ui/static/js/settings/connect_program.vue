<template>
  <details
    class="ac-sections ac-connect"
    :open="isOpen"
    @toggle="setQuery({ program: $event.target.open ? program : null })"
  >
    <summary name="programs" class="ac-card ac-section-head">
      <Icon name="chevron-right" />
      <b>{{ t('connect.title') }}</b>
      <span>{{ t('connect.programs_text') }}</span>
    </summary>
    <div class="ac-filters" role="group" :aria-label="t('connect.program')">
      <button
        v-for="name in programs"
        :key="name"
        type="button"
        class="ac-filter"
        :aria-pressed="name === program ? 'true' : 'false'"
        @click="setQuery({ program: name })"
      >
        {{ t('connect.program.' + name) }}
      </button>
    </div>
    <p v-if="loadsModels" class="ac-muted">{{ t('connect.hub_intro') }}</p>
    <div v-if="!setup" class="ac-skeleton"></div>
    <template v-else>
      <section v-if="program === 'extension'" class="ac-card ac-section">
        <div class="ac-section-head">
          <Icon name="puzzle" />
          <h2>{{ t('browser.title') }}</h2>
          <p>{{ t('browser.text') }}</p>
        </div>
        <div class="ac-section-fields">
          <p class="ac-field">
            <a class="ac-button" :href="bookmarklet" @click.prevent>
              <Icon name="download" />{{ t('browser.bookmarklet') }}
            </a>{{ ' ' }}<small>{{ t('browser.bookmarklet_help') }}</small>
          </p>
          <p class="ac-field">
            <button type="button" class="ac-button" :disabled="!canNotify" @click="addMagnets">
              <Icon name="magnet" />{{ t('browser.magnets') }}
            </button>
            <small>{{ t('browser.magnets_help') }}</small>
          </p>
        </div>
      </section>
      <section class="ac-card ac-section" :aria-label="t('connect.connection')">
        <div class="ac-section-head">
          <Icon name="link" />
          <h2>{{ t('connect.connection') }}</h2>
          <p>{{ t('connect.where.' + program) }}</p>
        </div>
        <div class="ac-connect-body">
          <p v-if="setup.local_only" class="ac-warning">{{ t('connect.local_only', { node: setup.node.name }) }}</p>
          <p v-else-if="setup.sleeps" class="ac-warning">{{ t('connect.sleeps', { node: setup.node.name }) }}</p>
          <p v-else-if="isOtherNode" class="ac-muted">{{ t('connect.always_on', { node: setup.node.name }) }}</p>
          <p v-if="needsPublicMirror" class="ac-warning">
            {{ t('connect.needs_public_mirror', { setting: t('set.public_mirror') }) }}
            <button type="button" class="ac-text-button" @click="setQuery({ focus: 'public_mirror' })">
              {{ t('problem.setting') }}
            </button>
          </p>
          <ValueList :rows="connection" @token="$emit('token', program === 'other' ? '' : program)" />
          <small v-if="localHelp" class="ac-muted">{{ localHelp }}</small>
          <small v-if="otherHost" class="ac-muted">{{ t('connect.other_host', { host: otherHost }) }}</small>
        </div>
      </section>
      <section v-if="!loadsModels" class="ac-card ac-section" :aria-label="t('connect.files')">
        <div class="ac-section-head">
          <Icon name="folder" />
          <h2>{{ t('connect.files') }}</h2>
          <p>{{ filesIntro }}</p>
        </div>
        <div class="ac-connect-body">
          <p v-if="setup.scattered" class="ac-warning">
            <b>{{ t('connect.scattered') }}</b> {{ t('connect.scattered_text', { setting: t('set.deliver_to') }) }}
            <button type="button" class="ac-text-button" @click="setQuery({ focus: 'deliver_to' })">
              {{ t('problem.setting') }}
            </button>
          </p>
          <ValueList :rows="paths" />
          <small v-if="readsFiles" class="ac-muted">
            {{ pathsHelp }}
            <button
              v-if="program !== 'sonarr'"
              type="button"
              class="ac-text-button"
              @click="setQuery({ focus: 'path_aliases' })"
            >
              {{ t('problem.setting') }}
            </button>
          </small>
        </div>
      </section>
      <section v-if="!loadsModels" class="ac-card ac-section" :aria-label="t('connect.seeding')">
        <div class="ac-section-head">
          <Icon name="arrow-up" />
          <h2>{{ t('connect.seeding') }}</h2>
          <p>{{ t('connect.seeding.text') }}</p>
        </div>
        <div class="ac-connect-body">
          <ValueList v-if="seeding.length" :rows="seeding" />
          <p v-else>{{ t('connect.seeding.off') }}</p>
          <button type="button" class="ac-button" @click="$emit('seeding')">
            <Icon name="pencil" />{{ t('connect.seeding.edit') }}
          </button>
        </div>
      </section>
    </template>
  </details>
</template>
