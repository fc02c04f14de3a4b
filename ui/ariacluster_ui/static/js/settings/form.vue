<template>
  <form class="ac-settings" @submit.prevent="save">
    <template v-for="(sections, tag) in groups" :key="tag">
      <component v-if="form" :is="tag" class="ac-sections">
        <summary v-if="tag === 'details'" class="ac-card ac-section-head">
          <Icon name="chevron-right" />
          <b>{{ t('settings.advanced') }}</b>
          <span>{{ t('settings.advanced_text') }}</span>
        </summary>
        <section v-for="section in sections" :key="section.name" class="ac-card ac-section">
          <div class="ac-section-head">
            <Icon :name="section.icon" />
            <h2>{{ t('settings.section.' + section.name) }}</h2>
            <p>{{ t('settings.section.' + section.name + '.text') }}</p>
          </div>
          <div class="ac-section-fields">
            <label v-if="section.name === 'downloads'" class="ac-field">
              <span>{{ t('set.deliver_to') }}</span>
              <SaveTo v-model="form.deliver_to" />
              <small>{{ t('set.deliver_to.help') }}</small>
            </label>
            <label
              v-for="setting in section.fields"
              :key="setting"
              :class="['ac-field', setting === 'notify' && 'ac-wide-field']"
            >
              <span>{{ t('set.' + setting) }}</span>
              <input
                type="text"
                :name="setting"
                v-model="form[setting]"
                :placeholder="t('set.' + setting + '.none')"
                autocomplete="off"
                spellcheck="false"
                :aria-invalid="errorField === setting ? 'true' : null"
              >
              <small>{{ t('set.' + setting + '.help') }}</small>
            </label>
            <DownloadFolders v-if="section.name === 'downloads'" />
            <div
              v-if="section.name === 'strategy'"
              class="ac-choices ac-wide-field"
              role="radiogroup"
              :aria-label="t('set.strategy')"
            >
              <label
                v-for="strategy in strategies"
                :key="strategy"
                :class="['ac-choice', form.strategy === strategy && 'ac-selected']"
              >
                <input type="radio" name="strategy" :value="strategy" v-model="form.strategy">
                <span>
                  <b>{{ t('strategy.' + strategy) }}</b>
                  <small>{{ t('strategy.' + strategy + '.text') }}</small>
                </span>
              </label>
            </div>
            <label v-if="section.name === 'data'" class="ac-check ac-wide-field">
              <input type="checkbox" name="relay" v-model="form.relay">
              <span>{{ t('set.relay') }}<small class="ac-muted">{{ t('set.relay.help') }}</small></span>
            </label>
            <label v-if="section.name === 'hub'" class="ac-check ac-wide-field">
              <input type="checkbox" name="public_mirror" v-model="form.public_mirror">
              <span>{{ t('set.public_mirror') }}<small class="ac-muted">{{ t('set.public_mirror.help') }}</small></span>
            </label>
            <WeeklyHours
              v-if="section.name === 'speed'"
              :model-value="form.slow_hours"
              @update:model-value="setHours"
            />
            <p v-if="section.name === 'speed' && values.slow_mode !== 'auto'" class="ac-warning ac-wide-field">
              {{ slowModeText({ mode: values.slow_mode, until: slowModeUntil }) }}
            </p>
            <fieldset v-if="section.name === 'notify' && values.notify" class="ac-choices ac-wide-field">
              <legend>{{ t('set.notify_on') }}</legend>
              <label v-for="kind in events" :key="kind" class="ac-check">
                <input type="checkbox" :value="kind" v-model="notifyOn" :disabled="form.notify_on === kind">{{
                  t('set.notify_on.' + kind)
                }}
              </label>
            </fieldset>
            <p v-if="section.name === 'notify' && values.notify">
              <button type="button" class="ac-button" :disabled="'notify' in changes" @click="$emit('test')">
                <Icon name="bell" />{{ t('notify.test') }}
              </button>
            </p>
            <div v-if="section.name === 'limits'" class="ac-field ac-wide-field">
              <span>{{ t('set.origin_limits') }}</span>
              <div v-for="(pair, i) in form.origin_limits" :key="i" class="ac-origin">
                <input
                  class="ac-input"
                  name="origin_limits"
                  v-model="pair[0]"
                  placeholder="mirror.example.org"
                  :aria-label="t('set.server')"
                  spellcheck="false"
                >
                <input
                  class="ac-input"
                  v-model="pair[1]"
                  placeholder="4"
                  inputmode="numeric"
                  :aria-label="t('set.server_limit')"
                >
                <button
                  type="button"
                  class="ac-icon-button"
                  :aria-label="t('set.server_remove', { server: pair[0] })"
                  @click="form.origin_limits.splice(i, 1)"
                >
                  <Icon name="x" />
                </button>
              </div>
              <button type="button" class="ac-button" @click="addLimit">
                <Icon name="plus" />{{ t('set.server_add') }}
              </button>
              <small>{{ t('set.origin_limits.help') }}</small>
            </div>
          </div>
        </section>
      </component>
      <div v-else-if="!error" class="ac-skeleton"></div>
      <template v-if="tag === 'div'">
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
      </template>
    </template>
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
