<template>
  <form class="ac-settings" @submit.prevent="save">
    <div v-if="form" class="ac-sections">
      <SettingsSection
        v-for="section in common"
        :key="section.name"
        :section="section"
        v-bind="fieldProps"
        @test="$emit('test')"
      />
    </div>
    <div v-else-if="!error" class="ac-skeleton"></div>
    <slot name="access"></slot>
    <section class="ac-card ac-section">
      <div class="ac-section-head">
        <Icon name="sun" />
        <h2>{{ t('theme.label') }}</h2>
        <p>{{ t('settings.appearance_text') }}</p>
      </div>
      <div class="ac-section-fields">
        <div class="ac-segments ac-themes" role="group" :aria-label="t('theme.label')">
          <button
            v-for="(icon, theme) in themes"
            :key="theme"
            type="button"
            :aria-pressed="state.theme === theme ? 'true' : 'false'"
            @click="setTheme(theme)"
          >
            <Icon :name="icon" />{{ t('theme.' + theme) }}
          </button>
        </div>
        <label class="ac-field">
          <span>{{ t('language.label') }}</span>
          <select name="language" :value="chosenLanguage" @change="chooseLanguage($event.target.value)">
            <option value="">{{ t('language.auto') }}</option>
            <option v-for="(name, code) in languages" :key="code" :value="code" :lang="code">{{ name }}</option>
          </select>
        </label>
        <label class="ac-check">
          <input
            type="checkbox"
            name="browser_notify"
            :checked="notifies"
            :disabled="!canNotify"
            @change="setNotifies($event.target.checked)"
          >
          <span>
            {{ t('notify.setting') }}<small v-if="!canNotify" class="ac-muted">{{ t('notify.insecure') }}</small>
          </span>
        </label>
      </div>
    </section>
    <slot name="programs"></slot>
    <details v-if="form" class="ac-sections">
      <summary class="ac-card ac-section-head">
        <Icon name="chevron-right" />
        <b>{{ t('settings.advanced') }}</b>
        <span>{{ t('settings.advanced_text') }}</span>
      </summary>
      <SettingsSection
        v-for="section in advanced"
        :key="section.name"
        :section="section"
        v-bind="fieldProps"
        @test="$emit('test')"
      />
    </details>
    <div v-else-if="!error" class="ac-skeleton"></div>
    <section class="ac-card ac-section">
      <div class="ac-section-head">
        <Icon name="info" />
        <h2>{{ t('settings.about') }}</h2>
      </div>
      <dl class="ac-facts">
        <div>
          <dt>{{ t('about.cluster') }}</dt>
          <dd>{{ state.summary.cluster }}</dd>
        </div>
        <div>
          <dt>{{ t('about.node') }}</dt>
          <dd class="ac-truncate"><bdi>{{ state.summary.node?.name }}</bdi></dd>
        </div>
        <div>
          <dt>{{ t('fact.version') }}</dt>
          <dd>{{ state.summary.version }}</dd>
        </div>
      </dl>
      <p class="ac-help">
        <span class="ac-desktop-only"><kbd>?</kbd> {{ t('shortcuts.title') }}</span>
        <span>{{ t('about.command_line') }} <code class="ac-mono">ariacluster --help</code></span>
        <a v-if="apiUrl" :href="apiUrl + '/docs'" target="_blank">{{ t('about.api') }}</a>
      </p>
    </section>
    <p v-if="error && !changeCount" class="ac-form-error" role="alert"><Icon name="circle-alert" />{{ error }}</p>
    <Transition name="ac-toast">
      <div v-if="changeCount" class="ac-savebar">
        <span v-if="error" class="ac-danger" role="alert">{{ error }}</span>
        <span v-else>{{ t('settings.changed', { n: changeCount }) }}</span>
        <button type="button" class="ac-button ac-subtle" @click="discard">{{ t('settings.discard') }}</button>
        <button type="submit" class="ac-button ac-primary" :disabled="busy">{{ t('save') }}</button>
      </div>
    </Transition>
  </form>
</template>
