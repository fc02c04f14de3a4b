<template>
  <div class="ac-adder">
    <div v-if="dragging" class="ac-drop-overlay" aria-hidden="true">
      <div>
        <Icon name="file-up" />
        <b>{{ t('add.drop') }}</b>
      </div>
    </div>
    <dialog
      v-if="shown"
      ref="dialog"
      class="ac-dialog ac-add-dialog"
      :aria-label="t('add.title')"
      @cancel.prevent="close"
      @pointerdown="closeIfOutside"
      @keydown="onKey"
    >
      <form method="dialog" @submit.prevent="submit()">
        <header>
          <h2>{{ t('add.title') }}</h2>
          <button type="button" class="ac-icon-button" :aria-label="t('close')" @click="close">
            <Icon name="x" />
          </button>
        </header>
        <div class="ac-dialog-body">
          <label class="ac-field">
            <span>{{ t('add.links') }}</span>
            <textarea
              ref="text"
              v-model="text"
              name="text"
              :aria-invalid="field === 'text' ? 'true' : null"
              :rows="isFolder ? 2 : 4"
              @input="entered = true"
              class="ac-mono"
              spellcheck="false"
              autocomplete="off"
              autocapitalize="off"
              :placeholder="t('add.placeholder')"
              aria-describedby="ac-add-count"
            ></textarea>
          </label>
          <div v-show="!isFolder" id="ac-add-count" class="ac-add-count" aria-live="polite">
            <template v-if="check && text.trim()">
              <span v-if="check.links" class="ac-pill ac-tone-ok">{{ t('add.n_links', { n: check.links }) }}</span>
              <span v-if="check.magnets" class="ac-pill ac-tone-seeding">
                {{ t('add.n_magnets', { n: check.magnets }) }}
              </span>
              <span v-if="check.invalid" class="ac-pill ac-tone-error">
                {{ t('add.n_invalid', { n: check.invalid }) }}
              </span>
            </template>
            <small v-else class="ac-faint">{{ t('add.help') }}</small>
          </div>
          <ul
            v-if="check && check.lines.length && text.trim()"
            class="ac-add-invalid"
            tabindex="0"
            :aria-label="t('add.n_invalid', { n: check.invalid })"
          >
            <li v-for="invalid in check.lines" :key="invalid.line">
              <span class="ac-num">{{ invalid.line }}</span>
              <bdi class="ac-mono ac-truncate" :title="invalid.text">{{ invalid.text }}</bdi>
              <small>{{ invalid.reason }}</small>
            </li>
          </ul>
          <label v-if="link?.may_be_folder && !link.is_folder && !link.is_model" class="ac-check">
            <input type="checkbox" v-model="isFolder" name="is_folder">
            <span>{{ t('folder.declare') }}</span>
          </label>
          <FolderPreview
            v-if="isFolder"
            ref="folder"
            :key="link.url"
            :link="link"
            :values="values"
            :detect="link.is_model || (!declaration && !link.is_folder)"
            :automatic="entered || !!declaration"
            @preview="$emit('preview', $event)"
            @login="$emit('login', $event)"
            @status="folderStatus = $event"
            :options-element="folderOptions"
            @failed="moreOptions = true"
            @file="isFolder = false"
            @hub-file="previewsHubFile = $event"
            @leave="close"
          />
          <label v-if="linksTorrent" class="ac-check">
            <input type="checkbox" v-model="values.choose_files" name="choose_files">
            <span>{{ t('add.choose_first') }}<small class="ac-muted">{{ t('add.choose_first_help') }}</small></span>
          </label>
          <label v-if="!isGroup" class="ac-drop">
            <Icon name="file-up" />
            <span>{{ t('add.files') }} <u>{{ t('add.choose_files') }}</u></span>
            <input
              type="file"
              multiple
              accept=".torrent, .metalink, .meta4, .txt"
              class="ac-visually-hidden"
              @change="selectFiles"
            >
          </label>
          <ul v-if="files.length" class="ac-add-files">
            <li v-for="(file, i) in files" :key="i">
              <Icon :name="file.kind === 'torrent' ? 'magnet' : 'file-down'" />
              <bdi class="ac-truncate">{{ file.name }}</bdi>
              <small v-if="file.error" class="ac-danger">{{ file.error }}</small>
              <small v-else class="ac-faint">{{ uploadText(file) }}</small>
              <button
                type="button"
                class="ac-icon-button"
                :aria-label="t('add.discard_file', { name: file.name })"
                @click="files.splice(i, 1)"
              >
                <Icon name="x" />
              </button>
              <details v-if="file.files.length">
                <summary>{{ t('add.torrent_files', { wanted: file.wanted.length, n: file.files.length }) }}</summary>
                <FileChoice :files="file.files" v-model="file.wanted" />
              </details>
            </li>
          </ul>
          <div class="ac-field-pair">
            <label class="ac-field">
              <span>{{ t('save_to.label') }}</span>
              <SaveTo
                v-model="values.deliver_to"
                :empty-label="defaultTarget"
                :aria-invalid="field === 'deliver_to' ? 'true' : null"
              />
            </label>
            <label class="ac-field">
              <span>{{ t('add.dir') }}</span>
              <input
                v-model="values.dir"
                name="dir"
                :aria-invalid="field === 'dir' ? 'true' : null"
                :placeholder="t('task.folder_top')"
                autocomplete="off"
                spellcheck="false"
              >
            </label>
          </div>
          <button
            type="button"
            class="ac-add-more-options"
            :aria-expanded="moreOptions ? 'true' : 'false'"
            @click="moreOptions = !moreOptions"
          >
            <Icon :name="moreOptions ? 'chevron-down' : 'chevron-right'" />{{ t('add.more_options') }}
          </button>
          <div v-show="moreOptions" class="ac-add-options">
            <div ref="folderOptions" class="ac-folder-options"></div>
            <MoreOptions
              :values="values"
              :offered="offered"
              :limits="limits"
              :field="field"
              :is-folder="isFolder && !isHubFile"
            />
            <label v-if="link && !link.may_be_folder && !link.is_folder" class="ac-check">
              <input type="checkbox" v-model="isFolder" name="is_folder">
              <span>{{ t('folder.declare') }}</span>
            </label>
            <label v-if="!isGroup && !linksTorrent" class="ac-check">
              <input type="checkbox" v-model="values.choose_files" name="choose_files">
              <span>{{ t('add.choose_if_torrent') }}</span>
            </label>
            <label v-if="offered.seeding || values.check_existing" class="ac-check">
              <input type="checkbox" v-model="values.check_existing" name="check_existing">
              <span>{{ t('add.check_existing') }}</span>
            </label>
            <label class="ac-check">
              <input type="checkbox" v-model="values.paused" name="paused">
              <span>{{ t('add.paused') }}</span>
            </label>
          </div>
          <span v-if="rejected.length && added" class="ac-pill ac-tone-ok ac-add-added">
            <Icon name="check" />{{ t('add.done', { n: added }) }}
          </span>
          <div v-if="rejected.length" ref="rejected" class="ac-add-rejected" role="alert">
            <b>{{ t('add.rejected', { n: rejected.length + unlisted }) }}</b>
            <ul>
              <li v-for="(row, i) in rejected" :key="i">
                <bdi class="ac-mono ac-truncate" :title="row.text">{{ row.text }}</bdi>
                <small>
                  {{ row.reason }}
                  <a v-if="row.task" :href="url('/downloads/' + row.task)" @click="close">
                    {{ t('add.show_existing') }}
                  </a>
                </small>
              </li>
            </ul>
            <button v-if="hasUnreachable" type="button" class="ac-button" :disabled="busy" @click="downloadAgain">
              <Icon name="rotate-ccw" />{{ t('task.do.redownload') }}
            </button>
            <button v-else-if="hasDuplicates" type="button" class="ac-button" :disabled="busy" @click="submit(true)">
              <Icon name="copy" />{{ t('add.anyway') }}
            </button>
          </div>
        </div>
        <footer>
          <p v-if="error" class="ac-form-error ac-add-error" role="alert">
            <Icon name="circle-alert" />
            <span>{{ error }}</span>
          </p>
          <button type="button" class="ac-button ac-subtle" @click="close">{{ t('cancel') }}</button>
          <button v-if="lacksSpace" type="button" class="ac-button" @click="submit(true)">{{ t('add.anyway') }}</button>
          <button type="submit" class="ac-button ac-primary" :disabled="busy || !canSubmit">
            <Icon name="download" />{{ submitLabel }}
          </button>
        </footer>
      </form>
    </dialog>
  </div>
</template>
