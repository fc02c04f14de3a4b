<template>
  <div v-show="status === 'listing' || error || preview" class="ac-folder">
    <p v-if="status === 'listing'" class="ac-folder-status">
      <progress :aria-label="t('folder.listing')"></progress>
      <span role="status">{{ t('folder.listing') }}</span>
      <small class="ac-muted ac-num">{{ elapsed }}</small>
    </p>
    <p v-else-if="error" class="ac-form-error" role="alert">
      <Icon name="circle-alert" />
      <span>{{ error }}</span>
    </p>
    <p v-else-if="preview" class="ac-folder-status">
      <Icon name="folder" />
      <b>{{ t('folder.target', { folder: preview.folder, node: preview.keepers }) }}</b>
      <small v-if="preview.free !== null" class="ac-muted ac-num">
        {{ t('folder.free', { size: size(preview.free) }) }}
      </small>
    </p>
    <button
      v-if="error && login"
      type="button"
      class="ac-button"
      @click="$emit('login', { url: link.url, renews: login === 'refused' })"
    >
      <Icon name="log-in" />{{ t('task.do.log_in') }}
    </button>
    <template v-if="preview && !error">
      <p v-if="preview.stored_note" class="ac-warning" role="status">{{ preview.stored_note }}</p>
      <template v-if="preview.group">
        <p>
          {{ t('folder.known') }}
          <a :href="url('/downloads/' + preview.group)" @click="$emit('leave')">{{ t('add.show_existing') }}</a>
        </p>
        <GroupChanges :rows="preview.changes" />
        <label v-if="preview.changed && syncEvery === '0'" class="ac-check">
          <input type="checkbox" v-model="fields.replace">
          <span>{{ t('folder.replace', { n: preview.changed }) }}</span>
        </label>
      </template>
      <GroupChanges v-else-if="preview.changes.length" :rows="preview.changes" />
      <p v-if="spaceWarning" class="ac-warning" role="alert">{{ spaceWarning }}</p>
      <FileChoice v-if="files.length" :files="files" v-model="wanted" whole-paths />
      <p v-else class="ac-warning">{{ t('group.nothing_selected', { total: preview.excluded }) }}</p>
      <small v-if="files.length && preview.excluded" class="ac-muted">
        {{ t('folder.excluded', { n: preview.excluded }) }}
      </small>
    </template>
    <Teleport v-if="optionsElement" :to="optionsElement">
      <div v-if="!isHubFile" class="ac-field-pair">
        <label v-for="name in ['include', 'exclude']" :key="name" class="ac-field">
          <span>{{ t('folder.patterns.' + name) }}</span>
          <textarea
            v-model="fields[name]"
            :name="name"
            :rows="Math.min(4, fields[name].split('\n').length)"
            autocomplete="off"
            autocapitalize="off"
            spellcheck="false"
          ></textarea>
          <small>{{ t('folder.patterns.' + name + '_help') }}</small>
        </label>
      </div>
      <label v-if="preview && !isHubFile" class="ac-field">
        <span>{{ t('sync.every') }}</span>
        <select v-model="syncEvery" name="sync_every">
          <option v-for="(label, seconds) in preview.intervals" :key="seconds" :value="seconds">
            {{ preview.group && seconds === '0' ? t('tasks.edit.keep') : label }}
          </option>
        </select>
      </label>
      <label v-if="syncEvery !== '0'" class="ac-check">
        <input type="checkbox" v-model="fields.replace" name="sync_replaces">
        <span>{{ t('sync.replaces') }}<small class="ac-muted">{{ t('sync.help') }}</small></span>
      </label>
      <label v-if="link.is_model" class="ac-field">
        <span>{{ t('folder.token') }}</span>
        <input v-model="fields.token" type="password" name="token" autocomplete="new-password">
        <small>{{ t('folder.token_help') }}</small>
      </label>
      <label v-if="link.is_model" class="ac-field">
        <span>{{ t('folder.hub') }}</span>
        <input
          v-model.lazy="fields.hub"
          name="hub"
          inputmode="url"
          autocomplete="off"
          autocapitalize="off"
          spellcheck="false"
        >
        <small>{{ t('folder.hub_help') }}</small>
      </label>
    </Teleport>
  </div>
</template>
